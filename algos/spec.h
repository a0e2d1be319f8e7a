/* spec.h - specs (the values of --allreduce=) and the catalogue of names.
 *
 * A spec is NAME[:key=value[,key=value...]], such as gossip:graph=ring. NAME is an allreduce algorithm, a training
 * method, a preset (short name for a spec) or an external library such as MPI.
 * docs/algorithms.md explains nesting, lists and deterministic=1.
 *
 * algos/ does no I/O. After parsing, call spec_read_files() to load the files that OPTION_FILE options name.
 */
#ifndef CHORALE_ALGOS_SPEC_H
#define CHORALE_ALGOS_SPEC_H

#include "algos/graph.h"
#include "algos/schedule.h"

enum spec_kind { SPEC_SCHEDULE, SPEC_METHOD, SPEC_EXTERNAL, SPEC_GRAPH, SPEC_GATHERING };

struct preset {
    const char *name, *aliases;
    const char *spec; /* the spec that the name expands to */
    const char *summary;
};

struct external {
    const char *stem; /* name of the loadable module that wraps this library */
    const char *name, *summary, *source;
};

struct spec {
    enum spec_kind kind;
    const struct algorithm *algorithm;     /* SPEC_SCHEDULE */
    const struct method *method;           /* SPEC_METHOD */
    const struct external *external;       /* SPEC_EXTERNAL */
    const struct graph *graph;             /* SPEC_GRAPH */
    const struct gathering *gathering;     /* SPEC_GATHERING; only as the value of a method's option */
    struct option *table;                  /* all options that this spec accepts */
    struct option_values options;          /* option values; a nested spec is stored as a string */
    const struct attachments *attachments; /* input files, including those of nested specs; NULL if none */
    bool states_inner;                     /* the canonical spelling keeps inner=ring; see spec_use_pages() */
    struct region memory;
};

/* Options that every allreduce algorithm accepts in addition to its own. */
extern const struct option spec_common[];

/* The entries of catalogue.def, in file order. */
const struct algorithm *const *catalogue_algorithms(size_t *count);
const struct algorithm *const *catalogue_collectives(size_t *count); /* schedules other than allreduce */
const struct method *const *catalogue_methods(size_t *count);
const struct preset *catalogue_presets(size_t *count);
const struct external *catalogue_externals(size_t *count);
/* Find an entry by name or alias, or a loaded plug-in (plugin.h). Returns NULL for an unknown name. */
const struct algorithm *algorithm_find(const char *name);
const struct algorithm *catalogue_collective(const char *name);
const struct method *method_find(const char *name);
const struct preset *preset_find(const char *name);
const struct external *external_find(const char *name);
/* True if --allreduce=all includes the algorithm. The algorithm must compute the full sum and need no input file. */
bool algorithm_in_all(const struct algorithm *algorithm);

/* Parse one spec. Returns STATUS_USAGE for invalid text, with a suggestion for a misspelt name or key. Release with
 * spec_release(). */
enum status spec_parse(const char *text, struct spec *spec);
/* Like spec_parse(), for the value of an OPTION_GRAPH, such as torus:rows=2. Graphs have their own names. */
enum status spec_parse_graph(const char *text, struct spec *spec);
/* Like spec_parse(), for "broadcast:root=2", "allgather" or "reduce-scatter". Pass the result to spec_shape().
 * spec_parse() rejects these names, so they can't be mistaken for an allreduce. */
enum status spec_parse_collective(const char *text, struct spec *spec);
void spec_release(struct spec *spec);
enum status spec_copy(const struct spec *from, struct spec *to);
/* Append the canonical spelling: full names, presets expanded, keys sorted, and defaults omitted unless the option is
 * open (see method.choose). */
void spec_canonical(const struct spec *spec, struct text *text);
/* Set a method's open options that are still unset, so that the spec states what runs. Other specs do not change. */
enum status spec_resolve(struct spec *spec, bool can_predict);
/* Adapt a method to a wire format with `page` values per page, which is 0 for a format without pages. Under pages, a
 * ring's error grows with the number of nodes, so `inner` defaults to auto, and the canonical spelling always states it.
 * Only a method whose main exchange is `inner` changes. plan_use_wire() calls this for a plan's own spec. */
enum status spec_use_pages(struct spec *spec, size_t page);
const char *spec_name(const struct spec *spec); /* the name alone */

static inline bool spec_option_nests(const struct option *entry)
{
    return entry->type == OPTION_SPEC || entry->type == OPTION_GRAPH;
}

/* Read all of `path` into a NUL-terminated string. On success, the caller frees *text. */
typedef enum status spec_reader(void *context, const char *path, char **text, size_t *length);
/* Load all input files into spec->attachments, including the files of nested specs. On failure, no file is kept. */
enum status spec_read_files(struct spec *spec, spec_reader *reader, void *context);
/* Append the name under which results for this spec are stored. The name is the canonical spelling. If the spec has
 * input files, "#" and a hash of the files follow. */
void spec_identity(const struct spec *spec, struct text *text);
/* Append the text that workers compare to check that they run the same algorithm. The text is spec_identity(), followed
 * by shape_describe() in parentheses. */
void spec_call_name(const struct spec *spec, const struct shape *shape, struct text *text);
/* Hash the contents of the spec's files. Returns false if the spec has no files. */
bool spec_files_hash(const struct spec *spec, uint64_t *hash);
/* True if the spec and all its nested specs compute the full reduction. External libraries (MPI, NCCL) always do. */
bool spec_is_exact(const struct spec *spec);
/* True if the spec is a method with a gathering, so that its partners depend on time. */
bool spec_gathers(const struct spec *spec);

/* Parse a list of specs. "all" expands to the algorithms that algorithm_in_all() accepts, and "methods" to all
 * training methods, with default options. Release with spec_list_release(). */
enum status spec_list_parse(const char *text, struct spec **specs, size_t *count);
/* Like spec_list_parse(), for the names of spec_parse_collective() and "all". */
enum status spec_list_parse_collectives(const char *text, struct spec **specs, size_t *count);
void spec_list_release(struct spec *specs, size_t count);

/* Set up the spec's algorithm for `layout` and a vector of `count` 4-byte elements. Methods such as gossip choose
 * their peers by the training `step`. Returns STATUS_REFUSED for an unsupported team, or for an external library such
 * as MPI. Free the result with shape_destroy(). */
enum status spec_shape(const struct spec *spec, const struct layout *layout, uint64_t step, size_t count,
                       struct shape **shape);
/* Like spec_shape(), with arguments from `request`. Options and input files still come from `spec`. */
enum status spec_shape_for(const struct spec *spec, const struct shape_request *request, struct shape **shape);
/* Parse the algorithm or graph given in option `key`. *nested borrows the input files of `request`, so call
 * spec_release(nested) while `request` is still valid. */
enum status spec_nested(const struct shape_request *request, const char *key, struct spec *nested);
/* True if the spec or a nested spec has TRAIT_SIZE_DEPENDENT. */
bool spec_is_size_dependent(const struct spec *spec);
/* Set *period to the number of training steps after which the communication pattern repeats. A plain allreduce
 * algorithm has period 1. Period 0 means that the pattern never repeats; see graph_turns(). */
enum status spec_period(const struct spec *spec, const struct layout *layout, uint64_t *period);
/* Convert `spec` to a training method. An algorithm such as ring becomes synchronous:inner=ring, and a method is
 * copied unchanged. Release the result with spec_release(). */
enum status spec_as_method(const struct spec *spec, struct spec *method);

#endif
