# Install rules, Debian packages and the wheel. Each component is one Debian package.

# In a wheel the Python package is the prefix, and the dist-info folder comes from pyproject.toml.
if(SKBUILD)
    set(prefix chorale/)
else()
    set(prefix "")
endif()

# ---- the program ----

set(CMAKE_INSTALL_DEFAULT_COMPONENT_NAME program)
# On a host without a GPU, the sweep builds everything except these modules.
set(cuda_modules chorale_device_comm chorale_device_cuda chorale_external_nccl)
# The program looks for its modules in its own folder and for its data in ../../share/chorale, so the prefix can be moved.
set(program_targets chorale ${cuda_modules} chorale_external_mpich chorale_external_openmpi
    chorale_mpi chorale_mpi_mpich chorale_mpi_openmpi chorale_libfabric chorale_delay_line chorale_connection_rate)
set(common_modules chorale_plugins) # Both the program and libchorale load these.
if(TARGET chorale_bootstrap_pmix)
    list(APPEND common_modules chorale_bootstrap_pmix)
endif()
foreach(target ${program_targets})
    if(TARGET ${target} AND target IN_LIST cuda_modules)
        install(TARGETS ${target} DESTINATION ${prefix}lib/chorale OPTIONAL)
    elseif(TARGET ${target})
        install(TARGETS ${target} DESTINATION ${prefix}lib/chorale)
    endif()
endforeach()
if(TARGET chorale_device_cuda)
    install(CODE [[
        if(NOT EXISTS "$<TARGET_FILE:chorale_device_cuda>")
            message(WARNING "The CUDA module is not built. For --device=cuda, run experiments/setup.sh and install again.")
        endif()]])
endif()
set(data ${prefix}share/chorale)
set(experiments ${CMAKE_SOURCE_DIR}/experiments)
install(DIRECTORY ${experiments}/platforms ${experiments}/profiles ${experiments}/recipes DESTINATION ${data})
install(DIRECTORY ${CMAKE_SOURCE_DIR}/docs DESTINATION ${data} FILES_MATCHING PATTERN "*.md"
        REGEX "/(__pycache__|_sphinx|generate)$" EXCLUDE)
# The headers of plug-ins, and the sources to start one from. They lie beside the manual, whose links lead to them.
install(DIRECTORY ${CMAKE_SOURCE_DIR}/algos ${CMAKE_SOURCE_DIR}/base DESTINATION ${data} FILES_MATCHING PATTERN "*.h"
        REGEX "/algos/(algorithms|codecs|methods)/[^/]*[.]c$")
install(DIRECTORY ${CMAKE_SOURCE_DIR}/examples/plugins DESTINATION ${data}/examples)
install(PROGRAMS ${experiments}/hosts.sh ${experiments}/python.sh DESTINATION ${data})

# An install run path lacks the folders within the checkout, where an environment with libraries may lie.
get_cmake_property(variables CACHE_VARIABLES)
set(own_folders "")
foreach(variable ${variables})
    if("${${variable}}" MATCHES "^(/[^;]*)/lib[^/;]*\\.so[.0-9]*$")
        set(folder "${CMAKE_MATCH_1}")
        cmake_path(IS_PREFIX CMAKE_SOURCE_DIR "${folder}" inside)
        if(inside AND NOT folder IN_LIST own_folders)
            list(APPEND own_folders "${folder}")
        endif()
    endif()
endforeach()
# CMake would pad the run paths of the built files with empty entries, which mean the working folder.
foreach(target ${program_targets} chorale_library ${common_modules})
    if(TARGET ${target})
        set_target_properties(${target} PROPERTIES INSTALL_RPATH_USE_LINK_PATH ON BUILD_WITH_INSTALL_RPATH ON)
        set_property(TARGET ${target} APPEND PROPERTY INSTALL_RPATH ${own_folders})
    endif()
endforeach()

function(install_python_package folder)
    install(DIRECTORY ${CMAKE_SOURCE_DIR}/python/ DESTINATION ${folder}
            REGEX "/(__pycache__|README.md)$" EXCLUDE)
endfunction()

# ---- the wheel ----

if(SKBUILD)
    install_python_package(.)
    # A wheel has no links, so the file takes the name that is loaded. Each binary finds its modules in its own folder.
    set_target_properties(chorale_library PROPERTIES VERSION 0)
    install(TARGETS chorale_library LIBRARY DESTINATION chorale NAMELINK_SKIP)
    install(TARGETS ${common_modules} DESTINATION chorale)
    install(TARGETS ${common_modules} DESTINATION chorale/lib/chorale)
    if(TARGET chorale_libfabric)
        install(TARGETS chorale_libfabric DESTINATION chorale)
    endif()
    return()
endif()
set(settings -DCHORALE_CUDA=${CHORALE_CUDA} -DCHORALE_MPI=${CHORALE_MPI} -DCHORALE_WERROR=${CHORALE_WERROR}
    -DCMAKE_C_COMPILER=${CMAKE_C_COMPILER} -DCMAKE_C_COMPILER_LAUNCHER=${CMAKE_C_COMPILER_LAUNCHER})
list(JOIN settings " " settings)
add_custom_target(wheel sh -c "CMAKE_ARGS=\"$1 $CMAKE_ARGS\" SKBUILD_BUILD_DIR=\"$2-wheel\" exec \"$0\" \"$2\""
                  ${CMAKE_CURRENT_LIST_DIR}/wheel.sh "${settings}" ${CMAKE_BINARY_DIR} USES_TERMINAL VERBATIM)

# ---- the command and its manual ----

set(generated ${CMAKE_CURRENT_BINARY_DIR}/install)
file(MAKE_DIRECTORY ${generated})
file(CREATE_LINK ../lib/chorale/chorale ${generated}/chorale SYMBOLIC)
install(CODE "execute_process(COMMAND python3 \"${CMAKE_SOURCE_DIR}/cli/manual.py\" \"$<TARGET_FILE:chorale>\"
                              \"${generated}\" COMMAND_ERROR_IS_FATAL ANY)")
install(FILES ${generated}/chorale DESTINATION bin)
install(FILES ${generated}/chorale.1 DESTINATION share/man/man1)
install(FILES ${generated}/chorale.bash DESTINATION share/bash-completion/completions RENAME chorale)

# ---- the library ----

install(TARGETS chorale_library EXPORT chorale LIBRARY DESTINATION lib COMPONENT library NAMELINK_COMPONENT development
        FILE_SET HEADERS DESTINATION include COMPONENT development INCLUDES DESTINATION include)
install(TARGETS ${common_modules} DESTINATION lib/chorale COMPONENT library)

set(CMAKE_INSTALL_DEFAULT_COMPONENT_NAME development)
include(CMakePackageConfigHelpers)
write_basic_package_version_file(${generated}/choraleConfigVersion.cmake COMPATIBILITY SameMajorVersion)
configure_file(chorale.pc.in ${generated}/chorale.pc @ONLY)
install(EXPORT chorale FILE choraleConfig.cmake NAMESPACE chorale:: DESTINATION lib/cmake/chorale)
install(FILES ${generated}/choraleConfigVersion.cmake DESTINATION lib/cmake/chorale)
install(FILES ${generated}/chorale.pc DESTINATION lib/pkgconfig)
install(DIRECTORY ${CMAKE_SOURCE_DIR}/examples/c/ DESTINATION share/doc/libchorale-dev/example)

# ---- the Python package ----

set(CMAKE_INSTALL_DEFAULT_COMPONENT_NAME python)
set(metadata ${generated}/chorale-${PROJECT_VERSION}.dist-info)
configure_file(METADATA.in ${metadata}/METADATA @ONLY)
file(WRITE ${metadata}/entry_points.txt "[torch.distributed.backends]\nchorale = chorale._autoload:register\n")
install(DIRECTORY ${metadata} DESTINATION lib/python3/dist-packages)
install_python_package(lib/python3/dist-packages)

# ---- Debian packages ----

set(CPACK_GENERATOR DEB)
set(CPACK_PACKAGE_CONTACT "chorale maintainers" CACHE STRING "The Maintainer field of the Debian packages")
set(CPACK_PACKAGE_DIRECTORY ${CMAKE_BINARY_DIR})
set(CPACK_STRIP_FILES ON)
set(CPACK_DEB_COMPONENT_INSTALL ON)
set(CPACK_DEBIAN_ENABLE_COMPONENT_DEPENDS ON)
set(CPACK_DEBIAN_FILE_NAME DEB-DEFAULT)
set(CPACK_DEBIAN_PACKAGE_SHLIBDEPS ON)

set(CPACK_DEBIAN_PROGRAM_PACKAGE_NAME chorale)
set(CPACK_DEBIAN_PROGRAM_PACKAGE_SECTION science)
set(CPACK_DEBIAN_PROGRAM_PACKAGE_RECOMMENDS "python3-matplotlib (>= 3.5), iproute2")
set(CPACK_DEBIAN_PROGRAM_PACKAGE_SUGGESTS dataset-fashion-mnist)

set(CPACK_DEBIAN_LIBRARY_PACKAGE_NAME libchorale0)
set(CPACK_DEBIAN_LIBRARY_PACKAGE_SECTION libs)
set(CPACK_DEBIAN_LIBRARY_PACKAGE_DEPENDS "libfabric1 (>= ${FABRIC_VERSION})") # dpkg-shlibdeps cannot see dlopen().
file(WRITE ${generated}/shlibs "libchorale 0 libchorale0 (>= ${PROJECT_VERSION})\n")
set(CPACK_DEBIAN_LIBRARY_PACKAGE_CONTROL_EXTRA ${generated}/shlibs)

set(CPACK_DEBIAN_DEVELOPMENT_PACKAGE_NAME libchorale-dev)
set(CPACK_DEBIAN_DEVELOPMENT_PACKAGE_SECTION libdevel)

set(CPACK_DEBIAN_PYTHON_PACKAGE_NAME python3-chorale)
set(CPACK_DEBIAN_PYTHON_PACKAGE_SECTION python)
set(CPACK_DEBIAN_PYTHON_PACKAGE_ARCHITECTURE all)
set(CPACK_DEBIAN_PYTHON_PACKAGE_DEPENDS "python3 (>= 3.8)")
set(CPACK_DEBIAN_PYTHON_PACKAGE_SUGGESTS "python3-torch (>= 1.13)")
# Leftover bytecode would keep the folder, and Python would import it as an empty package.
file(WRITE ${generated}/prerm "#!/bin/sh\nexec py3clean -p python3-chorale\n")
set(CPACK_DEBIAN_PYTHON_PACKAGE_CONTROL_EXTRA ${generated}/prerm)
set(CPACK_DEBIAN_PACKAGE_CONTROL_STRICT_PERMISSION ON)

include(CPack)
cpack_add_component(library DESCRIPTION "This package contains the shared library.")
cpack_add_component(program DEPENDS library python DESCRIPTION "This package contains the chorale command.")
cpack_add_component(development DEPENDS library DESCRIPTION "This package contains the header, and files for CMake and pkg-config.")
cpack_add_component(python DEPENDS library DESCRIPTION "This package contains the Python module and the backend for PyTorch.")
