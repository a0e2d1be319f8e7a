# The CUDA kernels and the optional module chorale-device-cuda.so.
# -DCUDNN_ROOT=FOLDER locates cuDNN; -DCMAKE_CUDA_ARCHITECTURES=90 builds for one GPU architecture.

# Collect the missing dependencies in `missing`.
set(missing "")
get_cmake_property(cached_before CACHE_VARIABLES)
if(CHORALE_CUDA)
    include(CheckLanguage)
    check_language(CUDA)
    # nvcc rejects a GCC that is newer than itself. It compiles only the kernels, so an older one may serve for those.
    if(NOT CMAKE_CUDA_COMPILER AND NOT DEFINED ENV{CUDAHOSTCXX} AND NOT CMAKE_CUDA_HOST_COMPILER)
        foreach(version RANGE 15 11 -1)
            find_program(host_${version} g++-${version} NO_CACHE)
            if(host_${version} AND NOT CMAKE_CUDA_COMPILER)
                unset(CMAKE_CUDA_COMPILER CACHE)
                unset(CMAKE_CUDA_COMPILER)
                set(ENV{CUDAHOSTCXX} ${host_${version}})
                check_language(CUDA) # It caches the host compiler.
                unset(ENV{CUDAHOSTCXX})
            endif()
        endforeach()
    endif()
    if(NOT CMAKE_CUDA_COMPILER)
        list(APPEND missing "nvcc (on PATH or in CUDACXX) and a g++ that it accepts (CUDAHOSTCXX)")
    else()
        get_filename_component(nvcc_folder ${CMAKE_CUDA_COMPILER} DIRECTORY)
        list(PREPEND CMAKE_PROGRAM_PATH ${nvcc_folder}) # The toolkit must be that of CUDACXX, whatever PATH holds.
        find_package(CUDAToolkit 12.4 QUIET)
        # NVIDIA's wheels are searched last. While pip builds, only -E shows the packages of the environment.
        set(pythons ${Python_EXECUTABLE} $ENV{PYTHON} python3)
        list(GET pythons 0 python)
        set(wheels "")
        foreach(option -B -E)
            execute_process(COMMAND ${python} ${option} -c "import nvidia; print(*nvidia.__path__, sep=';', end='')"
                            OUTPUT_VARIABLE folders ERROR_QUIET)
            list(APPEND wheels ${folders})
        endforeach()
        list(TRANSFORM wheels APPEND /cudnn OUTPUT_VARIABLE cudnn_wheels)
        list(TRANSFORM wheels APPEND /nccl OUTPUT_VARIABLE nccl_wheels)
        find_path(CUDNN_INCLUDE_DIR cudnn.h HINTS ${CUDNN_ROOT} ${CUDAToolkit_INCLUDE_DIRS} PATHS ${cudnn_wheels}
                  PATH_SUFFIXES include)
        find_library(CUDNN_LIBRARY NAMES cudnn libcudnn.so.9 HINTS ${CUDNN_ROOT} ${CUDAToolkit_LIBRARY_DIR}
                     PATHS ${cudnn_wheels} PATH_SUFFIXES lib lib64)
        set(version 0)
        if(EXISTS ${CUDNN_INCLUDE_DIR}/cudnn_version.h)
            file(READ ${CUDNN_INCLUDE_DIR}/cudnn_version.h header)
            if(header MATCHES "define CUDNN_MAJOR +([0-9]+).*define CUDNN_MINOR +([0-9]+)")
                set(version ${CMAKE_MATCH_1}.${CMAKE_MATCH_2})
            endif()
        endif()
        set(CUDNN_VERSION ${version} CACHE INTERNAL "")
        if(NOT CUDAToolkit_FOUND)
            list(APPEND missing "CUDA toolkit 12.4 or later")
        elseif(CHORALE_SELF_CONTAINED AND NOT CUDAToolkit_VERSION MATCHES "^13[.]0[.]")
            list(APPEND missing "CUDA toolkit 13.0, with which the wheel runs on every driver for CUDA 13")
        elseif(NOT TARGET CUDA::cublas)
            list(APPEND missing "cuBLAS")
        endif()
        if(CUDNN_VERSION VERSION_LESS 9 OR NOT CUDNN_LIBRARY)
            list(APPEND missing "cuDNN 9 or later (-DCUDNN_ROOT=FOLDER)")
        endif()
    endif()
else()
    set(missing "-DCHORALE_CUDA=AUTO or ON")
endif()
if(missing)
    # Forget all that this search has cached, such as a toolkit that is too old. The next one may find other versions.
    get_cmake_property(cached CACHE_VARIABLES)
    list(REMOVE_ITEM cached ${cached_before})
    foreach(name ${cached})
        unset(${name} CACHE)
    endforeach()
    list(JOIN missing ", " missing)
    if(CHORALE_CUDA AND NOT CHORALE_CUDA STREQUAL AUTO)
        message(FATAL_ERROR "CHORALE_CUDA is ON, but not found: ${missing}")
    endif()
    chorale_part("CUDA and cuDNN" OFF "" "no --device=cuda: ${missing}")
    return()
endif()

# Build machine code for T4, A100, H100 and, where nvcc can, Blackwell. Other GPUs compile the compute_90 PTX when the
# module is loaded, which fails if the driver is older than the toolkit.
if(NOT DEFINED CMAKE_CUDA_ARCHITECTURES)
    set(architectures 75-real 80-real 90)
    if(CUDAToolkit_VERSION VERSION_GREATER_EQUAL 12.8)
        list(APPEND architectures 100-real 120-real)
    endif()
    set(CMAKE_CUDA_ARCHITECTURES ${architectures} CACHE STRING "CUDA architectures")
endif()
enable_language(CUDA)
set_target_properties(CUDA::cudart CUDA::cublas PROPERTIES IMPORTED_GLOBAL ON) # The tests use them.
chorale_part("CUDA and cuDNN" ON "${CUDAToolkit_VERSION} and ${CUDNN_VERSION}, for ${CMAKE_CUDA_ARCHITECTURES}" "")

# Headers and library of cuDNN, for C.
add_library(chorale_cudnn INTERFACE)
target_include_directories(chorale_cudnn SYSTEM INTERFACE ${CUDNN_INCLUDE_DIR} ${CUDAToolkit_INCLUDE_DIRS})
target_link_libraries(chorale_cudnn INTERFACE ${CUDNN_LIBRARY} CUDA::cudart)

add_subdirectory(${CMAKE_SOURCE_DIR}/comm/cuda ${CMAKE_BINARY_DIR}/comm/cuda)

file(GLOB kernels CONFIGURE_DEPENDS ${CMAKE_CURRENT_SOURCE_DIR}/kernels/*.cu)
chorale_kernels(chorale_cuda_kernels ${kernels})

# The backend's host code.
add_library(chorale_cuda STATIC cuda.c dnn.c dnn_convolution.c dnn_graph.c input.c linear.c net.c plan.c
            graphs.c libraries.c moved.c region.c weights.c ../fusion.c ../layer_times.c)
target_link_libraries(chorale_cuda PRIVATE chorale_flags PUBLIC chorale_base chorale_cudnn CUDA::cublas ${CMAKE_DL_LIBS})
set_target_properties(chorale_cuda PROPERTIES C_VISIBILITY_PRESET hidden)

# The module (comm/machine/device.h). It needs an explicit rpath, because CMake treats the toolkit as a system folder.
add_library(chorale_device_cuda MODULE module.c)
target_link_libraries(chorale_device_cuda PRIVATE chorale_flags chorale_cuda chorale_cuda_kernels chorale_device_comm)
target_link_options(chorale_device_cuda PRIVATE -Wl,--no-undefined -Wl,--exclude-libs,ALL)
set_target_properties(chorale_device_cuda PROPERTIES PREFIX "" OUTPUT_NAME chorale-device-cuda C_VISIBILITY_PRESET hidden
                      LIBRARY_OUTPUT_DIRECTORY ${CMAKE_BINARY_DIR} LINKER_LANGUAGE C CUDA_RUNTIME_LIBRARY Shared
                      BUILD_RPATH ${CUDAToolkit_LIBRARY_DIR} INSTALL_RPATH "$ORIGIN;${CUDAToolkit_LIBRARY_DIR}")

# NCCL's allreduce for comparison (comm/collective/external.h).
find_path(NCCL_INCLUDE_DIR nccl.h HINTS ${NCCL_ROOT} ${CUDAToolkit_INCLUDE_DIRS} PATHS ${nccl_wheels} PATH_SUFFIXES include)
find_library(NCCL_LIBRARY NAMES nccl libnccl.so.2 HINTS ${NCCL_ROOT} ${CUDAToolkit_LIBRARY_DIR} PATHS ${nccl_wheels}
             PATH_SUFFIXES lib lib64)
add_library(chorale_nccl INTERFACE)
if(NCCL_INCLUDE_DIR AND NCCL_LIBRARY)
    target_include_directories(chorale_nccl SYSTEM INTERFACE ${NCCL_INCLUDE_DIR} ${CUDAToolkit_INCLUDE_DIRS})
    target_link_libraries(chorale_nccl INTERFACE ${NCCL_LIBRARY} CUDA::cudart)
endif()
chorale_module(nccl "${NCCL_LIBRARY}" chorale_nccl nccl.c)
chorale_part(NCCL "${NCCL_LIBRARY}" "" "no comparison with it (-DNCCL_ROOT=FOLDER)")
