"""The contrast of the page's colours, computed from the style sheet as in WCAG 2."""

import re
from pathlib import Path

import pytest

import lakebase_operator.ui.routes_and_headers

STYLE = Path(lakebase_operator.ui.routes_and_headers.__file__).with_name("page.css").read_text()
# The limits of level AA for text, and for parts of graphics.
TEXT, PICTURE = 4.5, 3.0
LIGHT, DARK = (
    dict(re.findall(r"--([a-z-]+): (#[0-9a-f]+);", block)) for block in re.findall(r":root {(.*?)}", STYLE, re.S)
)
PAIRS = [
    *((name, "ground", TEXT) for name in ("text", "dim", "accent", "good", "busy", "bad")),
    ("on-accent", "accent", TEXT),
    # The background of a recently changed value.
    ("text", "fresh", TEXT),
    *((name, "ground", PICTURE) for name in ("detect", "fence", "promote", "switch", "accent")),
]


def luminance(colour: str) -> float:
    """Relative luminance of `#rgb` or `#rrggbb`, 0 to 1 (WCAG 2.2)."""
    digits = colour[1:] if len(colour) == 7 else "".join(2 * digit for digit in colour[1:])
    parts = [int(digits[place : place + 2], 16) / 255 for place in (0, 2, 4)]
    red, green, blue = (part / 12.92 if part <= 0.04045 else ((part + 0.055) / 1.055) ** 2.4 for part in parts)
    return 0.2126 * red + 0.7152 * green + 0.0722 * blue


@pytest.mark.parametrize("theme", [LIGHT, DARK], ids=["light", "dark"])
def test_all_colours_have_enough_contrast(theme: dict[str, str]) -> None:
    """People with weak eyesight need it, and so does everyone in sunlight."""

    def contrast(one: str, other: str) -> float:
        low, high = sorted(luminance(theme[name]) for name in (one, other))
        return (high + 0.05) / (low + 0.05)

    found = {f"{one} on {other}": (round(contrast(one, other), 2), least) for one, other, least in PAIRS}

    assert {pair: figures for pair, figures in found.items() if figures[0] < figures[1]} == {}


def test_both_themes_have_the_same_colours() -> None:
    """If the dark theme lacked a colour, it would show that of the light theme."""
    assert set(LIGHT) == set(DARK)
