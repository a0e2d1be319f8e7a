/* libraries.h - the versions of the loaded cuDNN and cuBLAS. A library's file name does not guarantee its version. */
#ifndef CHORALE_NN_CUDA_LIBRARIES_H
#define CHORALE_NN_CUDA_LIBRARIES_H

#include "base/status.h"
#include "base/text.h"

/* Returns STATUS_UNAVAILABLE if a major version is not that of the build. */
enum status cuda_libraries_check(void);
void cuda_libraries_describe(struct text *text);

#endif
