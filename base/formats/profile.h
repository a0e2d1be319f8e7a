/* profile.h - a profile holds the forward and backward times of a model on a device. Simulated and replayed training
 * use these times instead of computing. `chorale train --profile-out=` writes profiles; docs/formats.md has the
 * format. */
#ifndef CHORALE_BASE_PROFILE_H
#define CHORALE_BASE_PROFILE_H

#include <stddef.h>

#include "base/status.h"
#include "base/text.h"

struct profile_layer {
    char name[64];
    size_t parameters;
    double forward_s, backward_s; /* 0 in an affine profile */
    double work;                  /* An affine profile divides its passes in proportion to this. */
};

struct profile {
    char model[32];
    char device[128]; /* a description for people */
    bool cpu;         /* The device is a CPU and not a GPU. The line `kind cpu` or `kind gpu` sets this. */
    size_t parameters;
    int classes, image_size, batch; /* 0 = not given; layer times then hold for any batch size */
    int usual_batch;                /* the default of a prediction; 0 = not given */
    /* If true, the step time is fixed_s + batch * per_image_s, and layers are optional. If false, it is the sum of the
     * layer times. */
    bool affine;
    double fixed_s, per_image_s, backward_share;
    double per_doubling_s; /* the time that each doubling of the workers adds to a simulated step */
    double intra_rate;     /* bytes per second between such GPUs in their usual node; 0 = not given */
    /* The costs of this GPU's communication. Each is 0 if it is not given. */
    double message_s;  /* the host's time for one send or receive between nodes, without its kernels and copies */
    double call_s;     /* the host's time for one CUDA call */
    double copy_rate;  /* bytes per second between the GPU and its host, in each direction */
    double coder_rate; /* bytes of f32 per second that the GPU encodes into pages, or decodes */
    struct profile_layer *layer;
    size_t layers;
    bool ddp; /* PyTorch's DistributedDataParallel fills the buckets */
    /* No file sets the remaining fields. */
    int shards; /* if not 0, a simulated worker stands for so many, and `parameters` is the shard of one */
    bool early; /* all gradients are ready when backward begins */
};

/* Fails with STATUS_IO or STATUS_FORMAT. Syntax errors name the file and line. Release with profile_release(). */
enum status profile_read(const char *path, struct profile *profile);
enum status profile_parse(const char *text, const char *name_for_messages, struct profile *profile);
void profile_release(struct profile *profile);
/* Compute the forward and backward times for `batch` images (>= 1). If the layers were measured at another batch size,
 * scale their times linearly and set *scaled. `scaled` may be NULL. */
void profile_times(const struct profile *profile, int batch, double *forward_s, double *backward_s, bool *scaled);
/* Return the seconds from the start of the backward pass until all gradients from index `offset` onward are ready. If
 * the profile has no layers, assume the same time for every parameter. */
double profile_backward_until(const struct profile *profile, int batch, size_t offset);
/* Return the seconds for which the forward pass runs before it needs a parameter from index `offset` onward. */
double profile_forward_until(const struct profile *profile, int batch, size_t offset);

#endif
