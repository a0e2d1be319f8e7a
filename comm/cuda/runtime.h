/* runtime.h - turns CUDA runtime errors into a status and a message.
 *
 * A kernel's fault surfaces in a later call. CHORALE_CUDA_SYNC=1 waits after each layer, so that the message names the
 * faulty layer.
 */
#ifndef CHORALE_COMM_CUDA_RUNTIME_H
#define CHORALE_COMM_CUDA_RUNTIME_H

#include <cuda_runtime_api.h>

#include "base/status.h"

#pragma GCC visibility push(default)

/* Convert `code` to STATUS_OK, STATUS_NO_MEMORY or STATUS_INTERNAL. `what` names the operation in the error message.
 * CUDA's last error is cleared if possible, so that later calls do not report it again. */
enum status cuda_check(cudaError_t code, const char *what);
/* Check the return value of a function in kernels.h. */
enum status cuda_launched(int code, const char *what);

#pragma GCC visibility pop

#endif
