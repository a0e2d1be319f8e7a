/* store.h - an external launcher's key-value store, used only to publish the address of rank 0's control server.
 *
 * PMI-1 (pmi.c) is built in. PMIx (modules/pmix.c) is a module, so that the program does not depend on libpmix. A
 * process has one store, used by one thread.
 */
#ifndef CHORALE_COMM_BOOTSTRAP_STORE_H
#define CHORALE_COMM_BOOTSTRAP_STORE_H

#include <stddef.h>

#include "base/status.h"

#define STORE_VERSION 2u
#define STORE_SYMBOL "chorale_store"
constexpr int STORE_VALUE_BYTES = 1000; /* including the NUL; PMI-1 allows 1023 characters and no spaces */

struct store_module {
    unsigned version; /* STORE_VERSION */
    /* Make the module write its errors into the program's message buffer. NULL for the built-in PMI-1. */
    void (*share)(status_buffer_fn *buffer);
    enum status (*open)(double seconds, int *rank, int *size); /* `seconds` is the timeout of all later calls */
    enum status (*put)(const char *key, const char *value);
    enum status (*fence)(void); /* a barrier that makes all earlier puts visible */
    enum status (*get)(int rank, const char *key, char *value, size_t bytes);
    void (*close)(void);
};

extern const struct store_module store_pmi;

/* Find KEY=VALUE in a PMI-1 line. Returns false if the key is missing or the value does not fit into `bytes`. */
bool pmi_value(const char *line, const char *key, char *value, size_t bytes);

#endif
