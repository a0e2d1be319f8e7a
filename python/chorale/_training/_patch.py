"""Changes torch's classes, so that a script needs no changes."""

import functools
from typing import Any, Callable


def around(owner: Any, name: str) -> Callable[[Callable], Callable]:
    """Make owner.name(...) call the decorated function, with the original function as its first argument."""

    def decorate(function: Callable) -> Callable:
        original = getattr(owner, name)

        @functools.wraps(original)
        def wrapper(*arguments: Any, **named: Any) -> Any:
            return function(original, *arguments, **named)

        setattr(owner, name, wrapper)
        return wrapper

    return decorate
