"""The tests of reading and ranking stored results."""
