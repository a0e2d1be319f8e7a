"""Draws figures and reports. Importing a module needs neither libchorale nor matplotlib."""
