/* executor_internal.h - shared by executor.c and relay.c only. */
#ifndef CHORALE_COMM_EXECUTOR_INTERNAL_H
#define CHORALE_COMM_EXECUTOR_INTERNAL_H

#include "comm/collective/executor.h"
#include "comm/engine/apply.h"
#include "comm/kernels/kernels.h"

/* Call this after reading a neighbour's memory. It fails if the neighbour may have reused that memory. */
[[gnu::visibility("hidden")]] enum status check_sender(const struct collective *c, int peer);

#endif
