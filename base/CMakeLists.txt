chorale_layer(base LINK PkgConfig::JANSSON PkgConfig::ZLIB ${CMAKE_DL_LIBS} m)
set_source_files_properties(rng.c PROPERTIES COMPILE_OPTIONS -fno-math-errno) # lets the compiler vectorise sqrt()
