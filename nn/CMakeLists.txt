find_package(OpenMP REQUIRED COMPONENTS C)
chorale_layer(nn LINK chorale_comm chorale_algos chorale_base ${DNNL_LIBRARY} ${OpenMP_C_LIBRARIES} Threads::Threads m)
target_include_directories(chorale_nn SYSTEM PUBLIC ${DNNL_INCLUDE})
target_compile_options(chorale_nn PRIVATE ${OpenMP_C_FLAGS}) # nn/cpu shares its OpenMP threads with oneDNN
# errno would keep sqrtf() from being vectorised. Clang warns about `omp simd` loops that sanitizers keep scalar.
set_source_files_properties(train/step/optimizer.c PROPERTIES COMPILE_OPTIONS
                            "-fno-math-errno;$<$<C_COMPILER_ID:Clang>:-Wno-pass-failed>")
add_subdirectory(cuda)

# JPEG support is optional. It needs libjpeg-turbo, because plain libjpeg can't decode crops.
if(JPEG_FOUND)
    target_compile_definitions(chorale_nn PUBLIC CHORALE_JPEG)
    target_link_libraries(chorale_nn PUBLIC PkgConfig::JPEG)
endif()

# PNG and WebP support is optional too. Without it, such files are left out with a note.
pkg_check_modules(PNG IMPORTED_TARGET GLOBAL libpng>=1.6)
pkg_check_modules(WEBP IMPORTED_TARGET GLOBAL libwebp)
foreach(format PNG WEBP)
    if(${format}_FOUND)
        target_compile_definitions(chorale_nn PUBLIC CHORALE_${format})
        target_link_libraries(chorale_nn PUBLIC PkgConfig::${format})
    else()
        string(TOLOWER lib${format} library)
        message(STATUS "${library} not found (Debian: ${library}-dev): training reads no ${format} files")
    endif()
endforeach()
target_link_libraries(chorale_nn PRIVATE PkgConfig::EXPAT PkgConfig::NETTLE)
