"""Reads and checks the sweep's options. setting_table.py lists them all."""
