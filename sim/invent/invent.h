/* invent.h - searches for the fastest allreduce on a platform: among the tuned catalogue, and among packed trees.
 *
 * The search counts simulated events instead of seconds, so its result does not depend on the machine's speed. */
#ifndef CHORALE_SIM_INVENT_INVENT_H
#define CHORALE_SIM_INVENT_INVENT_H

#include "sim/invent/bound.h"

constexpr int INVENT_WORKERS_MOST = 128;
constexpr size_t INVENT_BYTES_MOST = (size_t)64 << 30; /* the vectors of all workers together */
constexpr double INVENT_ERROR = 0.07;                  /* the relative error in the ratio of two schedules' times */
constexpr int INVENT_CHUNKS_MOST = 4096;
enum { INVENT_KNOWN = 3, INVENT_SHAPES = 4, INVENT_SPEC_BYTES = 4608 };

struct invent_request {
    struct sim_request network; /* needs a layout; all finalists use its segment size */
    size_t count;               /* f32 elements */
    /* If not 0, trees have this many chunks, or that halved once or more. No tuned count of the catalogue is higher. */
    uint32_t chunks;
    bool tunes_segment; /* Trees must also beat the catalogue with other segment sizes. */
    bool measures;      /* The caller will time the finalists, so they are selected without fitted guesses. */
    const char *path;   /* the file that the spec of trees names; nothing is written */
};

struct finalist {
    char spec[INVENT_SPEC_BYTES];
    size_t segment;
    double time_s;     /* simulated */
    double measured_s; /* NAN unless the caller sets it */
    const char *shape; /* of trees, such as "stars"; NULL for the catalogue */
    struct text file;  /* empty for the catalogue */
};

struct invention {
    struct bound bound;
    /* The catalogue's best come first. Then follow the trees, of different shapes, that beat `tuned` by
     * more than INVENT_ERROR, both on the platform and with at least 1 us per send and receive. */
    struct finalist finalist[INVENT_KNOWN + INVENT_SHAPES];
    int finalists, known;
    struct finalist tuned; /* the catalogue's best with any segment size that was tried */
    /* The catalogue's best tree if the slowest node is the first. `moved_node` is 0 unless this can replace the trees. */
    struct finalist moved;
    int moved_node;
    const char *why_no_trees; /* a phrase for the case that the catalogue is chosen */
};

/* Returns STATUS_REFUSED at once beyond the limits above. Call invention_release(), even after a failure. */
enum status invent_search(const struct invent_request *request, struct invention *invention);
/* Choose by the measured times if there are any, or else by the simulated ones, and prove that finalist. */
enum status invent_choose(const struct invent_request *request, struct invention *invention,
                          const struct finalist **chosen);
/* Parse a finalist's spec, with its file attached. The caller releases *spec, even after a failure. */
enum status finalist_spec(const struct finalist *finalist, struct spec *spec);
void invention_release(struct invention *invention);

#endif
