"""Keeps a path of 0.4.0 working. The code is in chorale.results.spreadsheet."""

from chorale._common.errors import Failure
from chorale.results import spreadsheet
from chorale.results.spreadsheet import *  # noqa: F403

MARKS = spreadsheet.BYTE_ORDER_MARKS
Unreadable = Failure
split = spreadsheet._split_first_row
