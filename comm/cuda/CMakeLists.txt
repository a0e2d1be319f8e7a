# Communication on a GPU, and its module chorale-device-cuda-comm.so. nn/cuda adds this folder once it has found the
# toolkit, and its own module links this one.

# --fmad=false keeps the kernels bit-identical to the host code: only explicit fmaf() calls are fused.
# --no-compress leaves the PTX readable in the objects, from which tests/nn/cuda/ptx runs it.
function(chorale_kernels target)
    add_library(${target} OBJECT ${ARGN})
    target_include_directories(${target} PRIVATE ${CMAKE_SOURCE_DIR})
    target_compile_features(${target} PRIVATE cuda_std_20)
    target_compile_options(${target} PRIVATE --fmad=false --no-compress -lineinfo -Xcompiler=-Wall,-Wextra
                           -Xptxas=-warn-spills $<$<BOOL:${CHORALE_WERROR}>:-Werror=all-warnings;-Xcompiler=-Werror>)
    set_target_properties(${target} PROPERTIES CUDA_VISIBILITY_PRESET hidden CUDA_RUNTIME_LIBRARY Shared)
endfunction()

chorale_kernels(chorale_comm_kernels collective.cu convert.cu pages.cu)

add_library(chorale_comm_cuda OBJECT device.c runtime.c)
target_link_libraries(chorale_comm_cuda PRIVATE chorale_flags PUBLIC chorale_base CUDA::cudart)
set_target_properties(chorale_comm_cuda PROPERTIES C_VISIBILITY_PRESET hidden)

# It needs an explicit rpath, because CMake treats the toolkit as a system folder.
add_library(chorale_device_comm SHARED module.c)
target_link_libraries(chorale_device_comm PRIVATE chorale_flags chorale_comm_cuda chorale_comm_kernels)
target_link_options(chorale_device_comm PRIVATE -Wl,--no-undefined -Wl,--exclude-libs,ALL)
set_target_properties(chorale_device_comm PROPERTIES PREFIX "" OUTPUT_NAME chorale-device-cuda-comm
                      C_VISIBILITY_PRESET hidden LIBRARY_OUTPUT_DIRECTORY ${CMAKE_BINARY_DIR} LINKER_LANGUAGE C
                      CUDA_RUNTIME_LIBRARY Shared BUILD_RPATH ${CUDAToolkit_LIBRARY_DIR}
                      INSTALL_RPATH "$ORIGIN;${CUDAToolkit_LIBRARY_DIR}")
