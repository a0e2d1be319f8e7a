/* shell.h - finds the interactive shell in which a user has typed this command. Needs /proc. */
#ifndef CHORALE_COMM_MACHINE_SHELL_H
#define CHORALE_COMM_MACHINE_SHELL_H

/* Return `top` if that process is a shell that reads its commands from a terminal. Otherwise return the pid of the
 * outermost such shell among this process's ancestors below `top`, or 0 if none can be seen. */
long shell_find_interactive(long top);

/* True if descriptor `fd` of this process is a socket, and was not inherited from the process `shell`. */
bool shell_lacks_socket(long shell, long fd);

#endif
