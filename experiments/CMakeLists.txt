# allreduce.py compares the libraries with this program.
add_executable(bench_bare_exchange bench/bare_exchange.c)
target_link_libraries(bench_bare_exchange PRIVATE chorale_flags)

# bits.py runs these two programs.
add_executable(bench_sum_error bench/sum_error.c)
target_link_libraries(bench_sum_error PRIVATE chorale_flags chorale_comm)

# tests/system/card.sh runs this program.
add_executable(bench_device_costs bench/device_costs.c)
target_link_libraries(bench_device_costs PRIVATE chorale_flags chorale_comm)

add_executable(write_layers bench/write_layers.c)
target_link_libraries(write_layers PRIVATE chorale_flags chorale_nn)

# hosts.sh finds these two beside the program. The library enters other programs, so it is never sanitized.
add_executable(chorale_delay_line emulation/delay_line.c)
target_link_libraries(chorale_delay_line PRIVATE chorale_flags chorale_base)
set_target_properties(chorale_delay_line PROPERTIES OUTPUT_NAME chorale-delay-line RUNTIME_OUTPUT_DIRECTORY ${CMAKE_BINARY_DIR})
add_library(chorale_connection_rate MODULE emulation/connection_rate.c)
set_target_properties(chorale_connection_rate PROPERTIES OUTPUT_NAME chorale-connection-rate PREFIX ""
                      LIBRARY_OUTPUT_DIRECTORY ${CMAKE_BINARY_DIR})
