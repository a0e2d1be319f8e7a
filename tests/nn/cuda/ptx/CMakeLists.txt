# The suites test_kernels_*.c, linked with nvcc's own objects and with a translation of their PTX (ptx.h).

set(with_ptx ${CMAKE_CUDA_ARCHITECTURES})
list(FILTER with_ptx EXCLUDE REGEX "-real$|^native$")
set(lack "")
if(NOT TARGET chorale_cuda_kernels)
    set(lack "nvcc, cuBLAS and cuDNN")
elseif(NOT with_ptx)
    set(lack "PTX, which CMAKE_CUDA_ARCHITECTURES leaves out")
endif()
if(lack)
    chorale_test(nn.cuda.test_ptx sh -c "echo skipped: needs ${lack} && exit 77")
    return()
endif()

set(objects "$<TARGET_OBJECTS:chorale_comm_kernels>$<SEMICOLON>$<TARGET_OBJECTS:chorale_cuda_kernels>")
set(translations "")
foreach(kernel ${kernels})
    get_filename_component(stem ${kernel} NAME_WE)
    set(object "$<FILTER:${objects},INCLUDE,/${stem}[.]cu[.]o$>")
    add_custom_command(OUTPUT ${stem}.c COMMAND python3 ${CMAKE_CURRENT_SOURCE_DIR}/translate.py ${object} ${stem}.c
                       DEPENDS translate.py ${object} chorale_comm_kernels chorale_cuda_kernels VERBATIM)
    list(APPEND translations ${stem}.c)
endforeach()
# Optimising the translations would take longer than running them.
set_source_files_properties(${translations} PROPERTIES COMPILE_OPTIONS "-w;-O0;-g0;-fno-sanitize=all")

add_library(nn_test_ptx_main OBJECT main.c instructions.c)
target_link_libraries(nn_test_ptx_main PRIVATE chorale_flags PkgConfig::CRITERION)
shim_library(chorale_cuda_ptx runtime.cpp ../shim/shim.cpp)

add_executable(nn_test_ptx ${suites} ../support_kernels.c ../kernels_host.c ${translations} ${objects})
target_link_libraries(nn_test_ptx PRIVATE chorale_flags nn_test_ptx_main chorale_cuda_ptx chorale_nn PkgConfig::CRITERION)
# The linter reads the suites through their other targets, and must not read the translations.
set_target_properties(nn_test_ptx PROPERTIES LINKER_LANGUAGE CXX CUDA_RUNTIME_LIBRARY None EXPORT_COMPILE_COMMANDS OFF
                      RUNTIME_OUTPUT_DIRECTORY ${CMAKE_CURRENT_BINARY_DIR}/..)
chorale_test(nn.cuda.test_ptx nn_test_ptx)
