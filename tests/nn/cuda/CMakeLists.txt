# Suites of nn/cuda that link the CUDA toolkit. They plan for described GPUs, which needs cuDNN 9.8.
set(plans OFF)
if(TARGET chorale_cuda AND CUDNN_VERSION VERSION_GREATER_EQUAL 9.8)
    set(plans ON)
    enable_language(CXX)
    set(planning_paths CHORALE_SOURCE_DIR="${CMAKE_SOURCE_DIR}" CHORALE_DRIVER_STUB="${CUDA_cuda_driver_LIBRARY}")
    foreach(stem test_dnn test_dnn_gpu test_dnn_choice test_dnn_golden)
        add_executable(nn_${stem} ${stem}.c support_dnn.c)
        target_link_libraries(nn_${stem} PRIVATE chorale_flags chorale_cuda chorale_comm_cuda chorale_comm_kernels
                              chorale_nn PkgConfig::CRITERION)
        target_compile_definitions(nn_${stem} PRIVATE ${planning_paths})
        # CUDA is not enabled in this folder, so its rule for linking would be empty.
        set_target_properties(nn_${stem} PROPERTIES LINKER_LANGUAGE CXX)
        chorale_test(nn.cuda.${stem} nn_${stem})
    endforeach()
    target_sources(nn_test_dnn_gpu PRIVATE main_gpu.c)
endif()

# ---- kernels, compiled for the host (shim/shim.h): needs a C++ compiler, but no toolkit ----

if(CHORALE_SANITIZE MATCHES thread)
    return() # ThreadSanitizer can't follow the shim's fibers
endif()
include(CheckLanguage)
check_language(CXX)
if(NOT CMAKE_CXX_COMPILER)
    message(STATUS "tests of the CUDA kernels: not built, no C++ compiler (Debian: g++)")
    return()
endif()
enable_language(CXX)

# shim_library(NAME SOURCE...): compile kernels for the host.
function(shim_library name)
    set_source_files_properties(${ARGN} PROPERTIES LANGUAGE CXX)
    add_library(${name} STATIC ${ARGN})
    target_compile_features(${name} PRIVATE cxx_std_23)
    target_compile_definitions(${name} PRIVATE CHORALE_CUDA_SHIM)
    target_include_directories(${name} PRIVATE ${CMAKE_SOURCE_DIR} PUBLIC ${CMAKE_CURRENT_FUNCTION_LIST_DIR}/shim)
    target_compile_options(${name} PRIVATE -Wall -Wextra -Wno-unknown-pragmas -ffp-contract=off
                           $<$<BOOL:${CHORALE_WERROR}>:-Werror>)
    if(CHORALE_SANITIZE)
        target_compile_options(${name} PRIVATE -fsanitize=${CHORALE_SANITIZE} -fno-omit-frame-pointer
                               -fno-sanitize-recover=all)
    endif()
endfunction()

file(GLOB kernels CONFIGURE_DEPENDS ${CMAKE_SOURCE_DIR}/comm/cuda/*.cu ${CMAKE_SOURCE_DIR}/nn/cuda/kernels/*.cu)
shim_library(chorale_cuda_shim shim/shim.cpp ${kernels})
shim_library(chorale_cuda_misuse misuse.cu)

file(GLOB suites CONFIGURE_DEPENDS ${CMAKE_CURRENT_SOURCE_DIR}/test_kernels_*.c)
foreach(source ${suites} ${CMAKE_CURRENT_SOURCE_DIR}/test_shim.c)
    get_filename_component(stem ${source} NAME_WE)
    set(program nn_${stem})
    add_executable(${program} ${source} support_kernels.c kernels_host.c)
    target_link_libraries(${program} PRIVATE chorale_flags chorale_cuda_shim chorale_cuda_misuse chorale_nn
                          PkgConfig::CRITERION)
    set_target_properties(${program} PROPERTIES LINKER_LANGUAGE CXX)
    chorale_test(nn.cuda.${stem} ${program})
endforeach()

add_subdirectory(ptx)

# ---- the whole module on a fake device (fake/fake.h): needs the toolkit, but no GPU ----

if(plans)
    add_subdirectory(fake)
    foreach(stem test_cuda test_cuda_plan)
        set(program nn_${stem})
        add_executable(${program} ${stem}.c)
        target_link_libraries(${program} PRIVATE chorale_flags chorale_nn PkgConfig::CRITERION)
        chorale_test(nn.cuda.${stem} ${program})
    endforeach()
    target_sources(nn_test_cuda PRIVATE support_cuda.c)
    target_compile_definitions(nn_test_cuda PRIVATE CHORALE_FAKE_FOLDER="$<TARGET_FILE_DIR:chorale_device_fake>"
                               CHORALE_MODULE_FOLDER="${CMAKE_BINARY_DIR}")
    add_dependencies(nn_test_cuda chorale_device_fake)
    target_sources(nn_test_cuda_plan PRIVATE ${CMAKE_SOURCE_DIR}/nn/cuda/plan.c ${CMAKE_SOURCE_DIR}/nn/cuda/moved.c)
endif()

# ---- on a GPU (tests/system/card.sh) ----

if(plans)
    add_executable(nn_test_kernels_gpu ${suites} support_kernels.c kernels_gpu.c main_gpu.c)
    target_include_directories(nn_test_kernels_gpu PRIVATE shim)
    target_link_libraries(nn_test_kernels_gpu PRIVATE chorale_flags chorale_comm_kernels chorale_cuda_kernels chorale_nn
                          CUDA::cudart PkgConfig::CRITERION)
    set_target_properties(nn_test_kernels_gpu PROPERTIES LINKER_LANGUAGE CXX CUDA_RUNTIME_LIBRARY Shared)
    chorale_test(nn.cuda.test_kernels_gpu nn_test_kernels_gpu)
    add_custom_target(card_programs DEPENDS nn_test_kernels_gpu nn_test_dnn_gpu nn_test_cuda bench_device_costs)
endif()
