"""Reads, writes and migrates stored results. This needs neither libchorale nor matplotlib."""
