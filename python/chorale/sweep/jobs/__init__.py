"""Runs the missing cells as Slurm jobs. login.py submits them, and in_job.py runs inside them."""
