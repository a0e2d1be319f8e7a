"""The generators of the manual's text. docs/tables.py runs them all.

    readme           the README's counts of algorithms and methods
    commands         docs/reference/commands.md and its children
    catalogue        the entries of `chorale list`, their figures and their counts
    catalogue_entry  the section of one entry
    catalogue_pages  the pages of algorithms, methods, graphs, partner selection and wire formats
    python_source    reads signatures and docstrings without importing a module
    python_pages     docs/reference/python.md and its children
    c_header         docs/reference/c.md
    patches          docs/reference/torch-patches.md
    markdown         turns help texts, docstrings and comments into Markdown

A function `pages()` returns the text of each page by its path below docs/reference/. The text must
not depend on the machine, on the optional parts of the build, or on the version of Python.
"""
