# Builds users' plug-in files that were written for the first release (docs/extending/stable-headers.md). No bundled file needs it.

# chorale_adapt_plugins(TARGET) looks at each source of TARGET in the folders of plug-ins:
# - A graph or wire format that includes its old header is compiled inside an adapter.
# - A file that uses a changed name, and does not compile as it is, gets the headers in shadow/.
# The headers that only such files include are in include/.
function(chorale_adapt_plugins target)
    set(compat ${CMAKE_CURRENT_FUNCTION_LIST_DIR})
    target_include_directories(${target} PRIVATE ${compat}/include)
    file(STRINGS ${compat}/hide_names.h taken REGEX "^#undef [a-z]")
    list(TRANSFORM taken REPLACE "#undef " "")
    list(JOIN taken "|" taken)
    set(changed "fold_cost_of_vectors|radix_release|block_sets_destroy|TREE_MAX_PIECES|pipelined_tree_rounds|(tree|heap)_place"
                "|emit_wait|emit_recv_mix|memory_grow|SPEC_STRATEGY|^(static|struct)[a-z0-9_ ]* (${taken})[^a-z0-9_]")
    string(JOIN "" changed ${changed})
    get_target_property(sources ${target} SOURCES)
    set(adapted "")
    foreach(source ${sources})
        get_filename_component(path ${source} ABSOLUTE)
        get_filename_component(stem ${source} NAME_WE)
        set(old_header "")
        set(old_names "")
        if(path MATCHES "/(algorithms|graphs|codecs|models)/[^/]+$" AND EXISTS ${path})
            file(STRINGS ${path} old_header REGEX "^# *include +\"(algos/strategy|comm/codec)\\.h\"")
            file(STRINGS ${path} old_names REGEX "${changed}")
        endif()
        if(old_header AND path MATCHES "/(graph|codec)s/[^/]+$")
            set(kind ${CMAKE_MATCH_1})
            set(source ${CMAKE_CURRENT_BINARY_DIR}/compat/${kind}_${stem}.c)
            file(CONFIGURE OUTPUT ${source} @ONLY CONTENT "#define @kind@_@stem@ released_@kind@_@stem@
#include \"@path@\" // NOLINT(bugprone-suspicious-include)
#undef @kind@_@stem@
#define released released_@kind@_@stem@
#define ADAPTED @kind@_@stem@
#include \"algos/compat/@kind@_adapter.h\"
")
        endif()
        if(old_names)
            execute_process(COMMAND ${CMAKE_C_COMPILER} -std=c11 -D_POSIX_C_SOURCE=200809L -I${PROJECT_SOURCE_DIR} -fsyntax-only
                                    -I${compat}/include -Werror=implicit-function-declaration
                                    -Werror=incompatible-pointer-types ${path}
                            RESULT_VARIABLE failed OUTPUT_QUIET ERROR_QUIET)
            if(failed)
                message(STATUS "${path}: compiled with the headers of the first release")
                set_property(SOURCE ${source} APPEND PROPERTY COMPILE_OPTIONS -iquote ${compat}/shadow)
            endif()
        endif()
        if(old_header OR old_names)
            set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS ${path})
        endif()
        list(APPEND adapted ${source})
    endforeach()
    set_property(TARGET ${target} PROPERTY SOURCES ${adapted})
endfunction()

# chorale_add_old_codecs(TARGET) adds the wire formats in comm/codecs/, and the lines of comm/codec.def.
function(chorale_add_old_codecs target)
    file(GLOB sources CONFIGURE_DEPENDS ${PROJECT_SOURCE_DIR}/comm/codecs/*.c)
    file(GLOB catalogue CONFIGURE_DEPENDS ${PROJECT_SOURCE_DIR}/comm/codec.de[f])
    target_sources(${target} PRIVATE ${sources})
    if(catalogue)
        set(current ${PROJECT_SOURCE_DIR}/algos/codec.def)
        set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS ${catalogue} ${current})
        file(STRINGS ${catalogue} lines REGEX "^CODEC\\(")
        file(STRINGS ${current} known REGEX "^CODEC\\(")
        list(REMOVE_ITEM lines ${known})
        list(JOIN lines "\n" lines)
        file(CONFIGURE OUTPUT compat/codec.def CONTENT "@lines@\n" @ONLY)
        set_property(SOURCE codec.c APPEND PROPERTY COMPILE_DEFINITIONS
                     COMPAT_CODECS="${CMAKE_CURRENT_BINARY_DIR}/compat/codec.def")
    endif()
endfunction()
