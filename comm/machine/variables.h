/* variables.h - sets environment variables for the libraries that we load, while other threads may call getenv().
 *
 * No other thread may call setenv() meanwhile. A variable that does not fit into memory stays as it was. */
#ifndef CHORALE_COMM_MACHINE_VARIABLES_H
#define CHORALE_COMM_MACHINE_VARIABLES_H

/* Set the variable unless it exists. */
void variable_set_default(const char *name, const char *value);
/* Set or replace the variable. Returns false if memory is lacking. */
bool variable_set(const char *name, const char *value);

#endif
