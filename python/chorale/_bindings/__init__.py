"""The ctypes declarations of libchorale, and the closing of groups when a process ends."""
