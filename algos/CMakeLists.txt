# catalogue.def lists the source files of the algorithms, collectives, methods, graphs and gatherings.
set(patterns *.c algorithms/auto_costs.c algorithms/blocks.c algorithms/costs*.c algorithms/radix.c codecs/*.c
             interpreter/*.c mixing/*.c plan/*.c verify/*.c formats/*.c explain/*.c)
file(GLOB sources CONFIGURE_DEPENDS ${patterns})
set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS ${CMAKE_CURRENT_SOURCE_DIR}/catalogue.def)
set(ALGORITHM_folder algorithms)
set(COLLECTIVE_folder collectives)
set(METHOD_folder methods)
set(GRAPH_folder graphs)
set(GATHERING_folder gatherings)
file(STRINGS catalogue.def lines REGEX "^(ALGORITHM|COLLECTIVE|METHOD|GRAPH|GATHERING)\\([a-z0-9_]+")
foreach(line ${lines})
    string(REGEX MATCH "^([A-Z]+)\\(([a-z0-9_]+)" matched ${line})
    list(APPEND sources ${CMAKE_CURRENT_SOURCE_DIR}/${${CMAKE_MATCH_1}_folder}/${CMAKE_MATCH_2}.c)
endforeach()

add_library(chorale_algos STATIC ${sources})
target_link_libraries(chorale_algos PRIVATE chorale_flags PkgConfig::EXPAT PUBLIC chorale_base)
# These files pass vectors only to functions that are always inlined, so the calling convention does not matter.
set_source_files_properties(codecs/rice_decode.c codecs/rice_encode.c PROPERTIES COMPILE_OPTIONS -Wno-psabi)
