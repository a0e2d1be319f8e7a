/* coding.h - the processor time that wire formats cost: the bundled table, and a platform's own lines `encode`.
 *
 * Times are in seconds per byte of f32 values, on one CPU core. A struct codings owns no memory, and a zeroed one stands
 * for the bundled table. */
#ifndef CHORALE_SIM_PLATFORM_CODING_H
#define CHORALE_SIM_PLATFORM_CODING_H

#include "algos/codec.h"
#include "base/lines.h"

struct coding_costs {
    double send_s_per_byte;    /* to encode a message */
    double receive_s_per_byte; /* to decode one; adding it is a further cost */
    /* To replace a worker's own values by what the others decode. This includes any error feedback. */
    double round_s_per_byte;
};

constexpr int CODINGS_MOST = 16;

struct coding {
    char format[32];
    struct coding_costs costs;
};

struct codings {
    int count;
    struct coding of[CODINGS_MOST];
    bool has_common; /* `common_s_per_byte` holds for all formats that `of` lacks */
    double common_s_per_byte;
    /* The processor's time to send or receive a byte between nodes, which it cannot spend on encoding. Without a wire
     * format, the link's bandwidth includes it. */
    double network_s_per_byte;
    /* No file sets these. If they are not 0, a GPU converts 16-bit floats within the first time, and needs the second
     * to encode or decode a format that has a kernel. */
    double gpu_s_per_byte, kernel_s_per_byte;
};

/* True if a GPU codes the format's pages. The training cannot compute meanwhile. */
bool codings_use_kernel(const struct codings *codings, const struct wire_format *wire);
/* Return the costs of a format, which must change its values. */
struct coding_costs codings_find(const struct codings *codings, const struct wire_format *wire);
/* Return the time that the network takes from that processor, for each byte on the wire. */
double codings_network_s_per_byte(const struct codings *codings, const struct wire_format *wire);
/* State the costs of one format. Returns STATUS_FORMAT for a second statement, or beyond CODINGS_MOST. */
enum status codings_add(struct codings *codings, const char *format, struct coding_costs costs);
/* Read a line that begins with `encode`. Returns STATUS_FORMAT if it is wrong. */
enum status codings_read(const struct lines *lines, struct codings *codings);
/* Append the lines that codings_read() reads. */
void codings_text(const struct codings *codings, struct text *text);

#endif
