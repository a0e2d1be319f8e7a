"""The check of a real GPU, which card.sh starts.

__main__      the options, and the order of the parts
runner        runs parts side by side within a time limit, and writes the record
machine       the programs under test, and the commands that a part runs
checks        the parts that check results
measurements  the parts that measure, each alone on the machine
"""
