chorale_layer(comm LINK chorale_algos chorale_base ${CMAKE_DL_LIBS} PkgConfig::NETTLE Threads::Threads)
target_include_directories(chorale_comm SYSTEM PRIVATE ${FABRIC_INCLUDE_DIRS}) # fabric_load.c loads the library.
set_source_files_properties(kernels/combine.c PROPERTIES COMPILE_OPTIONS -fopenmp-simd)
if(HWLOC_FOUND)
    target_link_libraries(chorale_comm PUBLIC PkgConfig::HWLOC)
    set_source_files_properties(machine/topology.c PROPERTIES COMPILE_DEFINITIONS "CHORALE_HWLOC=\"${HWLOC_VERSION}\"")
endif()

# A shared library FILE.so next to the program, built from modules/SOURCE. Further arguments are libraries to link.
function(chorale_shared target file source)
    add_library(${target} MODULE ${CMAKE_SOURCE_DIR}/comm/modules/${source})
    target_link_libraries(${target} PRIVATE chorale_flags ${ARGN})
    target_link_options(${target} PRIVATE -Wl,--exclude-libs,ALL)
    set_target_properties(${target} PROPERTIES PREFIX "" OUTPUT_NAME ${file} C_VISIBILITY_PRESET hidden
                          LIBRARY_OUTPUT_DIRECTORY ${CMAKE_BINARY_DIR})
endfunction()

# A module that wraps the allreduce of another library (external.h).
function(chorale_module stem found library source)
    if(found)
        chorale_shared(chorale_external_${stem} chorale-external-${stem} ${source} chorale_base ${library})
    endif()
endfunction()

foreach(mpi openmpi mpich)
    string(TOUPPER ${mpi} MPI)
    chorale_module(${mpi} "${${MPI}_FOUND}" PkgConfig::${MPI} mpi.c)
    if(${MPI}_FOUND AND NOT CHORALE_SANITIZE)
        chorale_shared(chorale_mpi_${mpi} libchorale-mpi-${mpi} interposer.c chorale_comm PkgConfig::${MPI})
    endif()
endforeach()
if((OPENMPI_FOUND OR MPICH_FOUND) AND NOT CHORALE_SANITIZE)
    chorale_shared(chorale_mpi libchorale-mpi interposer_pick.c ${CMAKE_DL_LIBS} Threads::Threads)
endif()

if(PMIX_FOUND)
    chorale_shared(chorale_bootstrap_pmix chorale-bootstrap-pmix pmix.c chorale_base PkgConfig::PMIX)
endif()
if(CHORALE_SELF_CONTAINED)
    chorale_shared(chorale_libfabric chorale-libfabric libfabric.c PkgConfig::FABRIC)
endif()

# Users' plug-ins are compiled against this module (plugins/interface.h).
file(GLOB_RECURSE headers RELATIVE ${PROJECT_SOURCE_DIR} CONFIGURE_DEPENDS ${PROJECT_SOURCE_DIR}/algos/*.h
     ${PROJECT_SOURCE_DIR}/base/*.h)
list(TRANSFORM headers REPLACE ".+" "{\"\\0\", (const char[]){\n#embed \"${PROJECT_SOURCE_DIR}/\\0\" suffix(, 0)\n}},\n")
list(JOIN headers "" rows)
file(CONFIGURE OUTPUT plugin_headers.def CONTENT "@rows@" @ONLY)
set(soname chorale-plugins-${PROJECT_VERSION}.so)
add_library(chorale_plugins MODULE modules/plugins.c)
target_include_directories(chorale_plugins PRIVATE ${CMAKE_CURRENT_BINARY_DIR})
target_compile_definitions(chorale_plugins PRIVATE PLUGIN_SONAME="${soname}")
target_compile_options(chorale_plugins PRIVATE -funsigned-char) # The headers have UTF-8.
target_link_libraries(chorale_plugins PRIVATE chorale_flags $<LINK_LIBRARY:WHOLE_ARCHIVE,chorale_algos,chorale_base>)
target_link_options(chorale_plugins PRIVATE LINKER:-Bsymbolic,-soname,${soname})
set_target_properties(chorale_plugins PROPERTIES PREFIX "" OUTPUT_NAME chorale-plugins NO_SONAME ON
                      LIBRARY_OUTPUT_DIRECTORY ${CMAKE_BINARY_DIR}
                      LINK_LIBRARY_OVERRIDE "WHOLE_ARCHIVE,chorale_algos,chorale_base")

add_subdirectory(library)
add_dependencies(chorale_library chorale_plugins)
