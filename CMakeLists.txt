cmake_minimum_required(VERSION 4.4)
project(chorale VERSION 0.10.0 LANGUAGES C DESCRIPTION "Gossip and allreduce research testbed")

set(CMAKE_C_STANDARD 23)
set(CMAKE_C_STANDARD_REQUIRED ON)
set(CMAKE_C_EXTENSIONS OFF)
set(CMAKE_CXX_SCAN_FOR_MODULES OFF) # The tests' C++ has no modules, and a scan would compile each file twice.
set(CMAKE_EXPORT_COMPILE_COMMANDS ON)
set(CMAKE_POSITION_INDEPENDENT_CODE ON)

option(CHORALE_WERROR "Treat warnings as errors" OFF)
set(CHORALE_SANITIZE "" CACHE STRING "Sanitizers for our own code: address,undefined or thread")
set(CHORALE_CUDA AUTO CACHE STRING "Training on CUDA devices: AUTO (where the toolkit and cuDNN are found), ON or OFF")
set_property(CACHE CHORALE_CUDA PROPERTY STRINGS AUTO ON OFF)
option(CHORALE_MPI "Build the modules for Open MPI and MPICH where they are found" ON)
option(CHORALE_ONEDNN "Train on the CPU where oneDNN is found" ON)
option(CHORALE_SELF_CONTAINED "For a manylinux wheel: link a fallback for libfabric, and no PMIx" OFF)

# All our targets link this for warnings, feature macros and sanitizers.
add_library(chorale_flags INTERFACE)
target_compile_options(chorale_flags INTERFACE -Wall -Wextra -Wshadow -Wconversion -Wstrict-prototypes -Wmissing-prototypes
                       -Wvla -Wformat=2 -Wundef -Wpointer-arith -Wwrite-strings -fno-common -ffp-contract=off
                       $<$<BOOL:${CHORALE_WERROR}>:-Werror>)
if(CMAKE_C_COMPILER_ID MATCHES Clang) # Unlike gcc, it objects to {nullptr}, and to enumerators that are used as numbers.
    target_compile_options(chorale_flags INTERFACE -Wno-missing-field-initializers -Wno-sign-conversion
                           -Wno-enum-float-conversion -Wno-implicit-int-float-conversion)
endif()
target_compile_definitions(chorale_flags INTERFACE _POSIX_C_SOURCE=200809L)
target_include_directories(chorale_flags INTERFACE ${CMAKE_SOURCE_DIR})
if(CHORALE_SANITIZE)
    target_compile_options(chorale_flags INTERFACE -fsanitize=${CHORALE_SANITIZE} -fno-omit-frame-pointer
                           -fno-sanitize-recover=all)
    target_link_options(chorale_flags INTERFACE -fsanitize=${CHORALE_SANITIZE})
endif()

include(packaging/dependencies.cmake)

# Each layer is a static library that links only the layers below it. `.ci/run layers` checks the includes.
function(chorale_layer name)
    cmake_parse_arguments(LAYER "" "" "LINK" ${ARGN})
    file(GLOB_RECURSE sources RELATIVE ${CMAKE_CURRENT_SOURCE_DIR} CONFIGURE_DEPENDS *.c)
    list(FILTER sources EXCLUDE REGEX "^(modules|cuda|library)/") # These are separate targets.
    if(DNNL_FOUND)
        list(REMOVE_ITEM sources cpu/absent.c)
    elseif(name STREQUAL nn)
        list(FILTER sources EXCLUDE REGEX "^cpu/")
        list(APPEND sources cpu/absent.c)
    endif()
    add_library(chorale_${name} STATIC ${sources})
    target_link_libraries(chorale_${name} PRIVATE chorale_flags PUBLIC ${LAYER_LINK})
endfunction()

add_subdirectory(base)
add_subdirectory(algos)
add_subdirectory(comm)
add_subdirectory(nn)
add_subdirectory(sim)
add_subdirectory(cli)
add_subdirectory(experiments)
add_subdirectory(packaging)

# The target `without_cuda` builds all that `all` does, except what nn/cuda defines.
function(add_without_cuda folder)
    get_directory_property(targets DIRECTORY ${folder} BUILDSYSTEM_TARGETS)
    get_directory_property(subfolders DIRECTORY ${folder} SUBDIRECTORIES)
    foreach(target ${targets})
        get_target_property(excluded ${target} EXCLUDE_FROM_ALL)
        if(NOT excluded)
            add_dependencies(without_cuda ${target})
        endif()
    endforeach()
    list(REMOVE_ITEM subfolders ${CMAKE_SOURCE_DIR}/nn/cuda)
    foreach(subfolder ${subfolders})
        add_without_cuda(${subfolder})
    endforeach()
endfunction()
add_custom_target(without_cuda)
add_without_cuda(${CMAKE_SOURCE_DIR})

enable_testing()
if(NOT SKBUILD)
    add_subdirectory(tests EXCLUDE_FROM_ALL) # built by the target `tests`
endif()
chorale_summary()
