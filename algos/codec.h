/* codec.h - wire formats, which compress f32 messages (see also rule 7 of algos/schedule.h).
 *
 * A message is first split into segments for pipelining, and then each segment is encoded separately. The encoded
 * length depends only on the number of elements, so traffic can be predicted exactly. Encoding is deterministic.
 *
 * There are three kinds of lossy formats:
 *  - f16 and bf16 round each element and work with every schedule.
 *  - Formats with pages encode a fixed number of values at a time, and work with every allreduce of gradients and with
 *    gossip. They encode only the messages between nodes (algos/interpreter/paging.h).
 *  - The others need error feedback, which adds the encoding error to the next input. They work only with schedules
 *    that send no partial sums. */
#ifndef CHORALE_ALGOS_CODEC_H
#define CHORALE_ALGOS_CODEC_H

#include <stddef.h>
#include <stdint.h>

#include "algos/page_job.h"
#include "algos/schedule.h"
#include "base/dtype.h"
#include "base/option.h"
#include "base/status.h"
#include "base/text.h"

enum codec_trait {
    CODEC_LOSSLESS = 1,         /* decoding returns the exact input */
    CODEC_CLOSED_UNDER_SUM = 2, /* rounds each element separately, so it is also suitable for partial sums */
    CODEC_IDEMPOTENT = 4,       /* a second round trip with the same seed adds no further error */
    CODEC_COARSE = 8,           /* too lossy for parameters; usable for gradients with error feedback */
    CODEC_LINEAR = 16           /* a sum of values that were encoded with the same seed is encoded without loss */
};

/* What rounding makes of independent, normally distributed values, on average. */
struct codec_rounding {
    double length; /* of the result along the exact vector, as a share of the exact length */
    double energy; /* the result's sum of squares, as a multiple of the exact one */
    /* How far the noise in a partial sum adds to the error of rounding it again, from 0 to 1. It is below 1 if the values
     * stay near the numbers of the format while small terms are added. */
    double compounding;
};

/* One compression format. Its functions receive the user's option values as `o`. */
struct codec {
    const char *name, *summary, *source;
    unsigned traits;
    const struct option *options; /* NULL = none */
    size_t element_bytes;         /* encoded bytes per element; 0 if there is no fixed size per element */
    /* The encoded size of `count` elements, in bytes. NULL if `element_bytes` is set. */
    size_t (*bound)(const struct option_values *o, size_t count);
    /* Returns the encoded length, which is bound(). `key` seeds random choices. */
    size_t (*encode)(const struct option_values *o, uint64_t key, const float *values, size_t count,
                     unsigned char *bytes);
    /* STATUS_FORMAT if the bytes are not a valid encoding of `count` elements. If `element_bytes` is set, the
     * caller has already checked `length`. */
    enum status (*decode)(const struct option_values *o, const unsigned char *bytes, size_t length, float *values,
                          size_t count);
    /* Returns an upper bound on the L2 norm of the encoding error, assuming finite input and no overflow. `norm` and
     * `most` are the L2 norm and the maximum norm of the input. If `error` is NULL, the bound is `norm`. */
    double (*error)(const struct option_values *o, size_t count, double norm, double most);

    /* The remaining fields are for formats with pages. Each page is encoded by itself, without `key` or any state, and
     * only the last page of a call may be short. The encoding of a call is that of its pages, one after another, so
     * bound() is the sum over the pages. The caller checks `length`. Bytes and values may have any alignment.
     * To round stochastically, take the seed from a hash of the page's values. */

    size_t page; /* values per page: a power of two from 2 to CODEC_PAGE_MOST; 0 for a format without pages */
    /* The effect of one encoding. If it is NULL, no error is predicted, and no schedule is refused for its error. */
    struct codec_rounding (*rounding)(const struct option_values *o);
    /* sums[i] = addends[i] + decoded[i], with the bits of decode() and an f32 addition. `sums` may be `addends`.
     * It saves a pass over the values, and may be NULL. */
    enum status (*decode_add)(const struct option_values *o, const unsigned char *bytes, size_t length,
                              const float *addends, float *sums, size_t count);
    enum page_kernel kernel; /* Without one, the host codes the pages of vectors on a GPU. */
    /* The speeds of one CPU core, in bytes of f32 values per second, for a format that sim/platform/coding.c lacks. */
    double encode_bytes_per_s, decode_bytes_per_s;

    /* Only chorale sets this. It measures a plug-in's rounding and speeds, and ignores those fields and `kernel`. */
    struct plugin *plugin;
};

constexpr int CODEC_PAGE_MOST = 4096;

/* Every format with error feedback has the option `decay`. */
#define CODEC_DECAY_OPTION                                                                                             \
    {                                                                                                                  \
        .key = "decay", .type = OPTION_REAL, .default_text = "1", .min = 0, .max = 1,                                  \
        .help = "decay factor of the error-feedback residual in each exchange; 0 = no error feedback"                  \
    }
/* Every format with rounding() has the option `check`. It changes no result. */
#define CODEC_CHECK_OPTION                                                                                             \
    {                                                                                                                  \
        .key = "check", .type = OPTION_CHOICE, .default_text = "yes", .choices = "yes|no",                             \
        .help = "reject an allreduce whose sums would be too short, or mostly noise"                                   \
    }
#define CODEC_UNCHECKED_OPTION "check=no"
/* Every format that could round weights accepts this option. Only stored runs need it, so no help lists it. */
#define CODEC_ROUNDED_OPTION "weights=rounded"
#define CODEC_ROUNDED_WEIGHTS ":" CODEC_ROUNDED_OPTION
/* The `ratio` option of top-k and random-k. codec_ratio_count() returns how many of `count` elements are sent. */
#define CODEC_RATIO_OPTION                                                                                             \
    {                                                                                                                  \
        .key = "ratio", .type = OPTION_REAL, .default_text = "0.01", .min = 1e-6, .max = 1,                            \
        .help = "fraction of the elements to send"                                                                     \
    }
size_t codec_ratio_count(const struct option_values *o, size_t count);

/* Returns all codecs, in the order in which codec.def lists them. */
const struct codec *const *codec_catalogue(size_t *count);
const struct codec *codec_find(const char *name); /* also among the loaded plug-ins; NULL if unknown */

/* The parsed value of --wire=. A zeroed struct means no encoding. */
struct wire_format {
    const struct codec *codec;
    struct option_values options;
    bool rounds_weights;            /* weights=rounded */
    bool is_unchecked;              /* check=no, or the format of a run that has already begun */
    struct codec_rounding measured; /* only for a plug-in */
};

/* Parse NAME[:key=value[,key=value...]]. Fails with STATUS_USAGE. Release with wire_format_release(). */
enum status wire_format_parse(const char *text, struct wire_format *format);
/* The same for a codec that need not be in the catalogue. `options` is the text after the colon, or NULL. */
enum status wire_format_open(const struct codec *codec, const char *options, struct wire_format *format);
void wire_format_release(struct wire_format *format);
/* Append the canonical spelling, with sorted keys and without defaults. A zeroed format is "none". */
void wire_format_canonical(const struct wire_format *format, struct text *text);

/* Returns true if the elements need encoding. Returns false if `format` is NULL, is zeroed, or names `dtype`. */
bool wire_format_changes(const struct wire_format *format, enum dtype dtype);
/* STATUS_REFUSED if the format cannot be used. Encoding needs f32 elements. All but those that round by element also
 * need a sum or mean. Pages rule out gossip, and error feedback rules out schedules that send partial sums.
 * A schedule that is adapted to pages must also pass sum_error_check(). */
enum status wire_format_check(const struct wire_format *format, enum dtype dtype, enum reduce_op op,
                              const struct shape *shape);
/* Like wire_format_check(), for f32 exchanges that keep no residual (emit_compressed_exchange() in method.h). */
enum status wire_format_check_compressed(const struct wire_format *format, const struct shape *shape);
/* True if the format rounds each element separately (CODEC_CLOSED_UNDER_SUM). */
bool wire_format_by_element(const struct wire_format *format);
size_t wire_format_page(const struct wire_format *format); /* values per page; 0 without pages, or for NULL */
bool wire_format_has_pages(const struct wire_format *format);
/* True if the format has pages, and their rounding is stated or measured. */
bool wire_format_has_rounding(const struct wire_format *format);
/* True if the format encodes the message of `op`. Pass NULL for a format that changes nothing. */
static inline bool wire_format_encodes(const struct wire_format *format, const struct op *op)
{
    return format != nullptr && (format->codec->page == 0 || (op->coding & CODING_BYTES) != 0);
}
/* True if the format keeps residuals for error feedback. Formats that round by element or have pages keep none. */
bool wire_format_has_feedback(const struct wire_format *format);
/* True if the codec is lossy, but fine enough for weights. It then accepts the option `weights`. */
bool codec_can_round_weights(const struct codec *codec);
/* True if a method must keep the format's errors out of its weights. `format` may be NULL. */
bool wire_format_spares_weights(const struct wire_format *format);
/* Append the canonical spelling that the format would have with weights=rounded. */
void wire_format_canonical_rounded(const struct wire_format *format, struct text *text);
double wire_format_decay(const struct wire_format *format); /* only for formats with error feedback */

size_t wire_format_bound(const struct wire_format *format, size_t count); /* the encoded bytes of one segment */
/* Return the elements per segment. Both their f32 values and their encoding fit into `bytes`, if one element does.
 * A format with pages gets whole pages, and at least one. */
size_t wire_format_segment(const struct wire_format *format, size_t bytes);
/* Returns the ratio of compressed to uncompressed size, for a message of `segment` f32 elements. */
double wire_format_ratio(const struct wire_format *format, size_t segment);
size_t wire_format_encode(const struct wire_format *format, uint64_t key, const float *values, size_t count,
                          void *bytes);
enum status wire_format_decode(const struct wire_format *format, const void *bytes, size_t length, float *values,
                               size_t count);
/* Only for formats with pages: sums = addends + the decoded values. */
enum status wire_format_decode_add(const struct wire_format *format, const void *bytes, size_t length,
                                   const float *addends, float *sums, size_t count);
double wire_format_error(const struct wire_format *format, size_t count, double norm, double most);

/* Sums of squares over the finite elements. */
struct codec_squares {
    double error, norm;
};
struct codec_squares codec_squares_of(const float *values, const float *decoded, size_t count);

/* The accuracy lost by compression, accumulated over all encoded segments. A format with pages counts no values, and
 * measures only a sample of its pages. */
struct codec_statistics {
    uint64_t infinite; /* finite values that became infinite                           */
    uint64_t nan;      /* values that were decoded as NaN                              */
    uint64_t flushed;  /* values that were not zero and were decoded as zero           */
    double worst;      /* largest relative L2 error of any segment, ignoring non-finite values */
    /* Only for formats with pages: the estimated squares of the results' errors, and of the exact results. One worker's
     * share of the latter can be negative. */
    struct codec_squares sum;
};
void codec_examine(const float *values, const float *decoded, size_t count, struct codec_statistics *statistics);
void codec_statistics_add(struct codec_statistics *sum, const struct codec_statistics *more);
/* The squared error of the results, as a fraction of the squared exact results. NAN if nothing was measured. */
double codec_sum_error(const struct codec_statistics *statistics);

#endif
