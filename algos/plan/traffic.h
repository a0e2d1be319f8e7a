/* traffic.h - the exact payload bytes that workers send, computed without any data.
 *
 * The count follows the executor. A model is cut into buckets, a bucket into slices (comm/engine/slices.h), a slice into the
 * schedule's messages, and a message into segments. Each segment is encoded separately. The trainer checks every
 * exchange against this count.
 */
#ifndef CHORALE_ALGOS_TRAFFIC_H
#define CHORALE_ALGOS_TRAFFIC_H

#include "algos/codec.h"
#include "algos/plan/bucket.h"

struct act;
struct method_plan;
struct spec;

constexpr int DEFAULT_SEGMENT = 262144; /* bytes; real and simulated workers need equal segments for equal bits */
#define DEFAULT_SEGMENT_TEXT "256K"
/* The default on a GPU, where each segment costs a kernel launch and an event. It changes no bit of the formats that a
 * GPU accepts. */
constexpr int DEVICE_SEGMENT = 2097152;
#define DEVICE_SEGMENT_TEXT "2M"
constexpr size_t SLICES_SCRATCH = (size_t)64 << 20; /* the default limit on the scratch memory of a collective */
constexpr int SLICES_MOST = 1024;                   /* message tags have 10 bits for the slice number */

/* Return a slice length, in elements, that keeps the scratch memory within `bound` bytes. If that would need more than
 * SLICES_MOST slices, the slices are made longer and the bound is exceeded. A slice consists of whole pages, if the
 * shape has any, so a single slice can be longer than the vector. */
size_t slice_elements(const struct shape *shape, size_t count, size_t size, size_t bound);

struct encoding {
    const struct wire_format *wire; /* NULL sends f32 */
    size_t segment;                 /* bytes; 0 = messages are not split */
};

/* Count the bytes that `rank` sends in one collective on `count` floats, under the default scratch limit. With a
 * format with pages, `shape` must come from spec_shape_paged(). */
enum status traffic_of_shape(const struct shape *shape, int rank, size_t count, struct encoding encoding,
                             size_t *bytes);

struct traffic_request {
    const struct method_plan *plan;
    const struct bucket *bucket; /* from buckets_cut() with plan->facts.fragments */
    size_t buckets;
    struct encoding encoding;
    bool is_whole_run; /* The links of gossip are fresh at the first step (plan_links.h). */
};

/* These are `bytes_sent_per_step` and `bytes_sent` of the trainer's summary, rounded to the nearest integer. */
struct run_traffic {
    size_t per_step; /* each step's maximum over the workers, as a mean over the steps */
    size_t total;    /* all steps and the final acts, as a mean over the workers */
};
/* Count `steps` steps from step `first` on. An exchange counts in the step that emits it. Returns STATUS_REFUSED for an
 * external library or an unsuitable wire format. */
enum status traffic_of_run(const struct traffic_request *request, uint64_t first, uint64_t steps,
                           struct run_traffic *traffic);
/* Find the number of steps after which both the acts and their graphs repeat. `from` is at least plan->cycle.start. */
enum status traffic_period(const struct method_plan *plan, uint64_t from, uint64_t *period);

/* Return the value of --wire. If `given` is NULL, that is the method's default, or "f32". */
const char *traffic_wire(const struct spec *spec, const char *given);
/* These return STATUS_REFUSED if `wire` does not suit the method, or one exchange with its schedule. */
enum status traffic_check_method(const struct method_plan *plan, const struct wire_format *wire);
enum status traffic_check_exchange(const struct method_plan *plan, const struct act *act, const struct shape *shape,
                                   const struct wire_format *wire);

#endif
