# libchorale.so contains the layers up to comm and sim, and exports only the functions in chorale.map.
set(map ${CMAKE_CURRENT_SOURCE_DIR}/chorale.map)
add_library(chorale_library SHARED chorale.c gpu.c queue.c residuals.c runner.c messages.c method.c method_acts.c
            method_calls.c method_real.c method_repeat.c method_setup.c method_simulated.c method_state.c method_time.c
            method_upgrade.c program.c program_cache.c values.c widening.c
            sites/site.c sites/site_exchange.c sites/site_final.c sites/site_follower.c sites/site_forks.c
            sites/site_links.c sites/site_method.c sites/site_options.c sites/site_outliers.c sites/site_plan.c
            sites/site_recovery.c sites/site_round.c sites/site_thread.c)
target_link_libraries(chorale_library PRIVATE chorale_flags chorale_comm chorale_sim)
target_sources(chorale_library PUBLIC FILE_SET HEADERS FILES chorale.h)
target_link_options(chorale_library PRIVATE LINKER:--version-script=${map},--no-undefined-version,--as-needed)
set_target_properties(chorale_library PROPERTIES OUTPUT_NAME chorale EXPORT_NAME chorale VERSION ${PROJECT_VERSION}
                      SOVERSION 0 LIBRARY_OUTPUT_DIRECTORY ${CMAKE_BINARY_DIR} LINK_DEPENDS ${map})

# The bundled platforms are compiled in, so that their names work wherever the library is copied.
file(GLOB platforms CONFIGURE_DEPENDS ${PROJECT_SOURCE_DIR}/experiments/platforms/*.txt)
set(rows "")
foreach(path ${platforms})
    cmake_path(GET path STEM LAST_ONLY name)
    string(APPEND rows "{\"${name}\", (const char[]){\n#embed \"${path}\" suffix(, 0)\n}},\n")
endforeach()
file(CONFIGURE OUTPUT platforms.def CONTENT "@rows@" @ONLY)
target_include_directories(chorale_library PRIVATE ${CMAKE_CURRENT_BINARY_DIR})
