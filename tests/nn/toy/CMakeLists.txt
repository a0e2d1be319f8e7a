# A device module that needs no CUDA (toy.h). Select it with CHORALE_MODULES=BUILD/toy. Never installed.
add_library(chorale_device_toy MODULE backend.c device.c ../../comm/support_device.c)
target_link_libraries(chorale_device_toy PRIVATE chorale_flags chorale_nn)
target_link_options(chorale_device_toy PRIVATE -Wl,--exclude-libs,ALL)
set_target_properties(chorale_device_toy PROPERTIES PREFIX "" OUTPUT_NAME chorale-device-cuda C_VISIBILITY_PRESET hidden
                      LIBRARY_OUTPUT_DIRECTORY ${CMAKE_BINARY_DIR}/toy)
add_custom_command(TARGET chorale_device_toy POST_BUILD VERBATIM COMMAND ${CMAKE_COMMAND} -E create_symlink
                   chorale-device-cuda.so $<TARGET_FILE_DIR:chorale_device_toy>/chorale-device-cuda-comm.so)
