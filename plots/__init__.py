"""Reads results and draws them. Importing a module needs neither libchorale nor matplotlib."""
