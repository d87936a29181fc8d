"""Files that are not in the repository: other people's logs and histories, and a second suite of compatibility.

A test that reads them has the mark `outside`. Only `pytest --outside` runs such tests, and it fails without the files.
"""

from pathlib import Path

OUTSIDE = Path(__file__).resolve().parents[2] / "shared"
PUBLIC_DATA = OUTSIDE / "data"
SAMPLES = OUTSIDE / "inputs"
SECOND_SUITE = OUTSIDE / "compat"
FOLDERS = (PUBLIC_DATA, SAMPLES, SECOND_SUITE)
