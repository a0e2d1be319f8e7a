"""Presents a sweep: its figures, report and ranking (outputs.py), or its plan (dry_run.py)."""
