"""Puts the ranking of a sweep into tables and sentences, for the terminal and the report."""
