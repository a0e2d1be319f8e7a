find_package(Iconv REQUIRED) # glibc has it, but the headers of a conda environment select libiconv.
chorale_layer(base LINK Iconv::Iconv PkgConfig::JANSSON PkgConfig::ZLIB ${CMAKE_DL_LIBS} m)
set_source_files_properties(rng.c PROPERTIES COMPILE_OPTIONS -fno-math-errno) # lets the compiler vectorise sqrt()
