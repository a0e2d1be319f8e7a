"""Sphinx's settings for the manual's site. docs/build.sh builds it; _sphinx/ has our extension."""

import re
import sys
from pathlib import Path

DOCS = Path(__file__).resolve().parent
sys.path.insert(0, str(DOCS))

project = "chorale"
cmake_lists = (DOCS.parent / "CMakeLists.txt").read_text(encoding="utf-8")
version = release = re.findall(r"project\(chorale VERSION ([0-9.]+)", cmake_lists)[0]

extensions = ["myst_parser", "_sphinx"]
source_suffix = {".md": "markdown"}

# A page must mean the same here as on GitHub. Smart quotes would turn the -- of --wire into a dash.
myst_gfm_only = True
smartquotes = False
highlight_language = "text"

html_theme = "furo"
html_title = f"chorale {release}"
html_static_path = ["_sphinx/static"]
html_css_files = ["chorale.css"]
html_copy_source = False
html_show_copyright = False
html_use_index = False
