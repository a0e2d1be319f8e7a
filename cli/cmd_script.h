/* cmd_script.h - the commands that are written in Python. The command NAME is the module chorale.NAME.
 *
 * The variable PYTHON names the interpreter. The default is that of the wheel, or a python3 on PATH that has
 * matplotlib, as experiments/python.sh chooses it. The module finds this program in CHORALE_PROGRAM. */
#ifndef CHORALE_CLI_CMD_SCRIPT_H
#define CHORALE_CLI_CMD_SCRIPT_H

/* argv[0] is NAME. Replaces this process by the interpreter, and returns (with exit code 1) only if that fails. */
int cmd_script(int argc, char **argv);

#endif
