"""Measures and wraps text without drawing it, and finds fonts for other writing systems.

These functions import matplotlib, so canvas.import_pyplot() must have set it up.
"""

from __future__ import annotations

import contextlib
import functools
import re
from typing import Any

FONT = "DejaVu Sans"
SMALL = 7  # the smallest font size that is legible in print, in points
POINTS_PER_INCH = 72
LEADING = 1.38 / POINTS_PER_INCH  # inches per line and point of font size
NO_BREAK_SPACE = "\xa0"

MEASURING_SIZE = 100  # pixels per em
FIXED_POINT_ONE = 1 << 16  # FreeType gives unhinted widths in 16.16 fixed point.
HINTING_ALLOWANCE = 1.02  # Hinting can widen a text by this factor.

# A piece of text that is too wide for a line is cut by each of these in turn, until it fits.
CUTS = (
    r"[^ ]+ *| +",  # after spaces
    r"[^:,/]+[:,/]* *|.",  # after the separators of specs and paths
    r"[^-=_]+[-=_]* *|.",  # within names
    r".",  # anywhere
)
PLACEHOLDER_FONTS = re.compile("Last ?Resort|Emoji")  # These have symbols in place of letters.
# From this version on, matplotlib takes each character from the first family that has it.
FIRST_THAT_MIXES_FONTS = (3, 6)

# ---- widths ----


@functools.lru_cache(maxsize=None)
def _face(weight: str) -> Any:
    from matplotlib import font_manager, ft2font

    path = font_manager.findfont(font_manager.FontProperties(family=FONT, weight=weight))
    face = ft2font.FT2Font(path)
    face.set_size(MEASURING_SIZE, POINTS_PER_INCH)
    return face


def _has_glyph(face: Any, character: str) -> bool:
    return face.get_char_index(ord(character)) != 0


@functools.lru_cache(maxsize=None)
def _advance(character: str, weight: str) -> float:
    """Return a character's width in em. One from a fallback font counts as square."""
    face = _face(weight)
    if not _has_glyph(face, character):
        return 1.0
    glyph = face.load_char(ord(character))
    return float(glyph.linearHoriAdvance) / FIXED_POINT_ONE / MEASURING_SIZE


def width_of(text: str, size: float = SMALL, weight: str = "normal") -> float:
    """Return the width of the text's longest line in inches."""
    ems = max(sum(_advance(character, weight) for character in line) for line in text.split("\n"))
    return ems * size * HINTING_ALLOWANCE / POINTS_PER_INCH


def _printable(text: str) -> str:
    return "".join(each if each.isprintable() or each == NO_BREAK_SPACE else " " for each in text)


def wrapped(text: str, inches: float, size: float = SMALL, weight: str = "normal") -> str:
    """Wrap the text at spaces. A word that is too long is cut at punctuation, or else anywhere."""

    def fits(piece: str) -> bool:
        return width_of(piece.rstrip(), size, weight) <= inches

    pieces = [_printable(text)]
    for cut in CUTS:
        smaller: list[str] = []
        for piece in pieces:
            smaller += [piece] if fits(piece) else re.findall(cut, piece)
        pieces = smaller
    lines = [""]
    for piece in pieces:
        if lines[-1] and not fits(lines[-1] + piece):
            lines.append("")
        lines[-1] += piece
    return "\n".join(line.rstrip() for line in lines)


# ---- other writing systems ----


@functools.lru_cache(maxsize=None)
def _installed_fonts() -> list[Any]:
    """Matplotlib's stored list lacks the fonts that the user has installed since."""
    from matplotlib import font_manager

    known = {font.fname for font in font_manager.fontManager.ttflist}
    for path in set(font_manager.findSystemFonts()) - known:
        with contextlib.suppress(OSError, RuntimeError):  # The file is damaged, or has bitmaps.
            font_manager.fontManager.addfont(path)
    return list(font_manager.fontManager.ttflist)


@functools.lru_cache(maxsize=None)
def fallback(character: str) -> str:
    """Return the family of an installed font that has the character, or an empty string."""
    from matplotlib import ft2font

    def cjk_first(font: Any) -> tuple[bool, str, str]:
        return "CJK" not in font.name, font.name, font.fname

    for font in sorted(_installed_fonts(), key=cjk_first):
        if font.style != "normal" or PLACEHOLDER_FONTS.search(font.name):
            continue
        try:
            if _has_glyph(ft2font.FT2Font(font.fname), character):
                return str(font.name)
        except (OSError, RuntimeError):  # The font's file is missing or damaged.
            continue
    return ""


def _foreign_characters(text: str) -> list[str]:
    """Return the characters that FONT lacks."""
    characters = sorted(set(text) - {"\n"})
    return [character for character in characters if not _has_glyph(_face("normal"), character)]


def version_of_matplotlib() -> tuple[int, int]:
    import matplotlib

    major, minor, *_ = matplotlib.__version__.split(".")
    return int(major), int(minor)


def keep_literal(drawing: Any) -> list[str]:
    """Turn off math in all texts, and add fallback fonts. Return the characters that none has."""
    from matplotlib.text import Text

    own_families = [FONT] if version_of_matplotlib() >= FIRST_THAT_MIXES_FONTS else []
    lost = set()
    for text in drawing.findobj(Text):
        text.set_parse_math(False)
        families = []
        for character in _foreign_characters(text.get_text()):
            family = fallback(character)
            if not family:
                lost.add(character)
            elif family not in families:
                families.append(family)
        if families:
            text.set_fontfamily(own_families + families)
    return sorted(lost)
