/* libraries.c - see libraries.h. */
#include "nn/cuda/libraries.h"

#include <cublas_v2.h>
#include <cudnn.h>

#include "nn/cuda/dnn.h"

static int cublas_property(libraryPropertyType property)
{
    int value = 0;
    return cublasGetProperty(property, &value) == CUBLAS_STATUS_SUCCESS ? value : 0;
}

enum status cuda_libraries_check(void)
{
    const int cublas = cublas_property(MAJOR_VERSION);
    TRY(dnn_check_version(cudnnGetVersion()));
    TRY(dnn_check_runtime(cudnnGetCudartVersion()));
    if (cublas != CUBLAS_VER_MAJOR)
        return fail(STATUS_UNAVAILABLE,
                    "device cuda: cuBLAS %d is loaded, this build is for cuBLAS %d: see LD_LIBRARY_PATH", cublas,
                    CUBLAS_VER_MAJOR);
    return STATUS_OK;
}

void cuda_libraries_describe(struct text *text)
{
    const int cudnn = (int)cudnnGetVersion();
    text_addf(text, "cuDNN %d.%d.%d, cuBLAS %d.%d.%d", cudnn / 10000, cudnn % 10000 / 100, cudnn % 100,
              cublas_property(MAJOR_VERSION), cublas_property(MINOR_VERSION), cublas_property(PATCH_LEVEL));
}
