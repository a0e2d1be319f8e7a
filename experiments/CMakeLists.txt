file(GLOB_RECURSE sources CONFIGURE_DEPENDS ${CMAKE_CURRENT_SOURCE_DIR}/program/*.c)
add_executable(chorale ${sources})
target_link_libraries(chorale PRIVATE chorale_flags ${CMAKE_DL_LIBS} chorale_nn chorale_sim chorale_comm chorale_algos chorale_base)
target_compile_definitions(chorale PRIVATE CHORALE_VERSION="${PROJECT_VERSION}"
                           CHORALE_EXPERIMENTS="${CMAKE_CURRENT_SOURCE_DIR}")

# chorale doctor prints the commit, so CMake reruns when git's HEAD moves.
set(commit "unknown")
find_package(Git QUIET)
if(GIT_FOUND)
    execute_process(COMMAND ${GIT_EXECUTABLE} rev-parse --short=12 HEAD WORKING_DIRECTORY ${CMAKE_SOURCE_DIR} OUTPUT_VARIABLE head
                    OUTPUT_STRIP_TRAILING_WHITESPACE ERROR_QUIET)
    execute_process(COMMAND ${GIT_EXECUTABLE} rev-parse --path-format=absolute --git-path logs/HEAD WORKING_DIRECTORY ${CMAKE_SOURCE_DIR}
                    OUTPUT_VARIABLE log OUTPUT_STRIP_TRAILING_WHITESPACE ERROR_QUIET)
    if(head)
        set(commit ${head})
    endif()
    if(EXISTS "${log}")
        set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS ${log})
    endif()
endif()
set_source_files_properties(program/doctor/doctor.c PROPERTIES COMPILE_DEFINITIONS CHORALE_COMMIT="${commit}")
set_target_properties(chorale PROPERTIES RUNTIME_OUTPUT_DIRECTORY ${CMAKE_BINARY_DIR})

# Each bench/NAME.c is the program bench_NAME, which times one part alone.
add_executable(bench_bare_exchange bench/bare_exchange.c)
target_link_libraries(bench_bare_exchange PRIVATE chorale_flags)
add_executable(bench_progression bench/progression.c)
target_link_libraries(bench_progression PRIVATE chorale_flags chorale_algos)
if(DNNL_FOUND)
    find_package(OpenMP REQUIRED COMPONENTS C)
    add_executable(bench_train_cpu bench/train_cpu.c)
    target_link_libraries(bench_train_cpu PRIVATE chorale_flags chorale_nn OpenMP::OpenMP_C)
endif()

include(package/install.cmake)
