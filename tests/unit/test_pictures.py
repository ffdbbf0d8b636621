"""The pictures in docs/ match their generator, and their text is readable."""

import json
import re
import subprocess
import sys
import xml.etree.ElementTree as ET
from dataclasses import asdict, dataclass
from itertools import combinations
from pathlib import Path

import pytest

from bench.report import compare, fact

TOP = Path(__file__).parents[2]
PICTURES = sorted((TOP / "docs" / "pictures").glob("*.svg"))
SVG = "{http://www.w3.org/2000/svg}"
# Font sizes by CSS class, and the width of a plain and a bold character relative to the size. The widths are those of
# DejaVu, which is wider than most fonts.
SIZES = {"name": 12, "count": 12}
SIZE, PLAIN, BOLD = 14, 0.55, 0.64


@dataclass(frozen=True)
class Place:
    """A bounding box, from its top left to its bottom right corner."""

    what: str
    left: float
    top: float
    right: float
    bottom: float

    def touches(self, other: Place) -> bool:
        """Whether the two boxes overlap."""
        beside = self.right <= other.left or other.right <= self.left
        return not (beside or self.bottom <= other.top or other.bottom <= self.top)


def texts(picture: ET.Element) -> list[Place]:
    """Returns the bounding box of each text."""
    found: list[Place] = []
    for text in picture.iter(f"{SVG}text"):
        words, kind = text.text or "", text.get("class", "")
        size, character = SIZES.get(kind, SIZE), PLAIN if kind in ("", "quiet") else BOLD
        x, y, width = float(text.get("x", "")), float(text.get("y", "")), len(words) * size * character
        left = x - width * {"start": 0.0, "middle": 0.5, "end": 1.0}[text.get("text-anchor", "")]
        found.append(Place(words, left, y - size * 0.75, left + width, y + size * 0.2))
    return found


def lines(picture: ET.Element) -> list[Place]:
    """Returns the bounding boxes of horizontal and vertical lines: arrows and the frames of boxes."""
    found: list[Place] = []
    for box in picture.iter(f"{SVG}rect"):
        x, y, width, height = (float(box.get(name, "")) for name in ("x", "y", "width", "height"))
        what = f"the frame of the {box.get('class')} at {x:g} {y:g}"
        found += [Place(what, edge - 1, y, edge + 1, y + height) for edge in (x, x + width)]
        found += [Place(what, x, edge - 1, x + width, edge + 1) for edge in (y, y + height)]
    for path in picture.iter(f"{SVG}path"):
        ends = re.fullmatch(r"M([\d.]+) ([\d.]+)L([\d.]+) ([\d.]+)", path.get("d", ""))
        if ends is not None:
            (x1, x2), (y1, y2) = sorted((float(ends[1]), float(ends[3]))), sorted((float(ends[2]), float(ends[4])))
            found.append(Place(f"the line at {ends[0]}", x1 - 1, y1 - 1, x2 + 1, y2 + 1))
    return found


def test_committed_pictures_are_up_to_date(tmp_path: Path) -> None:
    """Catches an edit of `scripts/pictures` without `make generate`."""
    subprocess.run([sys.executable, TOP / "scripts" / "pictures", tmp_path], check=True)

    written = {path.name: path.read_text() for path in tmp_path.iterdir()}

    assert {path.name: path.read_text() for path in PICTURES} == written, "run `make generate`"


def test_a_run_of_benchmarks_has_a_picture_of_its_own(tmp_path: Path) -> None:
    """Results from another machine can be drawn without changing the documents. A row without a reference has no bar."""
    for row in (compare("P2", "commit", "ms", [(0.3, 0.5)], 0.6, "lower"), fact("P13", "failover", "s", 0.4, 3)):
        (tmp_path / f"{row.id}.json").write_text(json.dumps(asdict(row)))

    subprocess.run([sys.executable, TOP / "scripts" / "pictures", tmp_path, tmp_path], check=True)

    (picture,) = tmp_path.glob("*.svg")
    words = [text.text for text in ET.parse(picture).getroot().iter(f"{SVG}text")]
    assert words == ["goal", "twice as good", "P2", "0.6, ≤ 0.6"]


@pytest.mark.parametrize("path", PICTURES, ids=lambda path: path.stem)
def test_text_overlaps_nothing(path: Path) -> None:
    """No text overlaps other text, an arrow or a frame, even in the widest font that a reader may have."""
    picture = ET.parse(path).getroot()
    words = texts(picture)

    assert len(words) > 10
    assert len(lines(picture)) > 30
    assert [(a.what, b.what) for a, b in combinations(words, 2) if a.touches(b)] == []
    assert [(a.what, b.what) for a in words for b in lines(picture) if a.touches(b)] == []
