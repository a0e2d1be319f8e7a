file(GLOB_RECURSE sources CONFIGURE_DEPENDS ${CMAKE_CURRENT_SOURCE_DIR}/*.c)
add_executable(chorale ${sources})
target_link_libraries(chorale PRIVATE chorale_flags ${CMAKE_DL_LIBS} chorale_nn chorale_sim chorale_comm chorale_algos chorale_base)
add_dependencies(chorale chorale_plugins)
target_compile_definitions(chorale PRIVATE CHORALE_VERSION="${PROJECT_VERSION}"
                           CHORALE_EXPERIMENTS="${CMAKE_SOURCE_DIR}/experiments")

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
set_source_files_properties(doctor/doctor.c doctor/report.c PROPERTIES COMPILE_DEFINITIONS CHORALE_COMMIT="${commit}")
set_target_properties(chorale PROPERTIES RUNTIME_OUTPUT_DIRECTORY ${CMAKE_BINARY_DIR})
