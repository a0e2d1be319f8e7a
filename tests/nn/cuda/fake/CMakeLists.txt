# The cuda module on the fake device. Select it with CHORALE_MODULES=BUILD/fake. Never installed.
add_library(chorale_device_fake MODULE cublas.c convolution.c cudart.c cudnn.c pages.c ${CMAKE_SOURCE_DIR}/nn/cuda/module.c)
target_link_libraries(chorale_device_fake PRIVATE chorale_flags chorale_cuda chorale_comm_cuda chorale_cuda_shim ${CMAKE_DL_LIBS})
target_compile_definitions(chorale_device_fake PRIVATE ${planning_paths})
target_link_options(chorale_device_fake PRIVATE -Wl,--no-undefined -Wl,--exclude-libs,ALL -Wl,--wrap=cuda_code_pages)
set_target_properties(chorale_device_fake PROPERTIES PREFIX "" OUTPUT_NAME chorale-device-cuda C_VISIBILITY_PRESET hidden
                      LIBRARY_OUTPUT_DIRECTORY ${CMAKE_BINARY_DIR}/fake LINKER_LANGUAGE CXX
                      BUILD_RPATH $<TARGET_FILE_DIR:CUDA::cudart>)
add_custom_command(TARGET chorale_device_fake POST_BUILD VERBATIM COMMAND ${CMAKE_COMMAND} -E create_symlink
                   chorale-device-cuda.so $<TARGET_FILE_DIR:chorale_device_fake>/chorale-device-cuda-comm.so)

# The GPU suite test_dnn_gpu.c, linked with the fake device.
add_executable(nn_test_dnn_gpu_fake ../test_dnn_gpu.c ../main_gpu.c ../support_dnn.c convolution.c cudart.c cudnn.c)
target_link_libraries(nn_test_dnn_gpu_fake PRIVATE chorale_flags chorale_cuda chorale_comm_cuda chorale_cuda_shim chorale_nn
                      PkgConfig::CRITERION ${CMAKE_DL_LIBS})
target_compile_definitions(nn_test_dnn_gpu_fake PRIVATE ${planning_paths})
set_target_properties(nn_test_dnn_gpu_fake PROPERTIES LINKER_LANGUAGE CXX)
chorale_test(nn.cuda.test_dnn_gpu_fake nn_test_dnn_gpu_fake)
# The NCCL module, linked with the fake NCCL.
if(TARGET chorale_external_nccl)
    add_library(chorale_external_nccl_fake MODULE nccl.c ${CMAKE_SOURCE_DIR}/comm/modules/nccl.c)
    target_link_libraries(chorale_external_nccl_fake PRIVATE chorale_flags chorale_base ${CMAKE_DL_LIBS} Threads::Threads)
    target_include_directories(chorale_external_nccl_fake SYSTEM PRIVATE ${NCCL_INCLUDE_DIR} ${CUDAToolkit_INCLUDE_DIRS})
    target_compile_definitions(chorale_external_nccl_fake PRIVATE _GNU_SOURCE)
    target_link_options(chorale_external_nccl_fake PRIVATE -Wl,--no-undefined)
    set_target_properties(chorale_external_nccl_fake PROPERTIES PREFIX "" OUTPUT_NAME chorale-external-nccl
                          C_VISIBILITY_PRESET hidden LIBRARY_OUTPUT_DIRECTORY ${CMAKE_BINARY_DIR}/fake)
endif()
