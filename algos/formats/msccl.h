/* msccl.h - parses MSCCL's XML, the schedule format of Microsoft's msccl-tools and of RCCL.
 *
 *   <algo name="x" proto="Simple" nchannels="1" nchunksperloop="2" ngpus="2" coll="allreduce" inplace="1">
 *     <gpu id="0" i_chunks="2" o_chunks="0" s_chunks="0">
 *       <tb id="0" send="1" recv="1" chan="0">
 *         <step s="0" type="s" srcbuf="i" srcoff="1" dstbuf="i" dstoff="1" cnt="1" depid="-1" deps="-1" hasdep="0"/>
 *
 * A gpu is a worker. A tb (thread block) runs its steps in order, with one peer to send to and one to receive from.
 * Messages match in order per (source, destination, channel), so only one tb may use each such connection.
 * The buffers are i (input), o (output) and s (scratch). Offsets count chunks, and the vector has nchunksperloop
 * chunks. With inplace="1", i and o are the same memory. The step types are:
 *
 *   s    send src                        cpy  dst = src
 *   r    dst = received                  re   dst = dst + src
 *   rcs  dst = received, send it         nop  nothing: carries a dependency for the steps after it
 *   rrs  send received + src             rrc  dst = received + src
 *   rrcs dst = received + src, send it
 *
 * A step first waits for step `deps` of tb `depid` on the same gpu, which must have hasdep="1". As in RCCL, operands
 * that a type does not use are ignored. Tuning attributes such as proto and minBytes are ignored too.
 *
 * The parser refuses malformed XML, DTDs, unknown elements or attributes, and numbers or references out of range.
 * Tbs and steps must be numbered in order; gpus may come in any order. msccl_run.h checks that they form an allreduce.
 *
 * Sources: msccl-tools (msccl/language/ir.py), RCCL (src/misc/msccl).
 */
#ifndef CHORALE_ALGOS_MSCCL_H
#define CHORALE_ALGOS_MSCCL_H

#include <stddef.h>
#include <stdint.h>

#include "base/memory.h"
#include "base/status.h"

constexpr size_t MSCCL_MOST_BYTES = (size_t)64 << 20; /* per file */
constexpr int MSCCL_MOST_WORKERS = 1024;
constexpr int MSCCL_MOST_CHUNKS = 32767; /* per buffer: RCCL stores offsets in 16 bits */
constexpr int MSCCL_MOST_CHANNELS = 256; /* limited by the number of concurrent op streams (lanes) in a schedule */

enum msccl_type {
    MSCCL_S,
    MSCCL_R,
    MSCCL_RCS,
    MSCCL_RRS,
    MSCCL_RRC,
    MSCCL_RRCS,
    MSCCL_CPY,
    MSCCL_RE,
    MSCCL_NOP,
    MSCCL_TYPES
};

enum msccl_buffer { MSCCL_INPUT, MSCCL_OUTPUT, MSCCL_SCRATCH, MSCCL_BUFFERS };

/* Chunks [offset, offset + step.count) of a buffer. */
struct msccl_location {
    uint8_t buffer;
    uint32_t offset;
};

/* The properties of a step type. */
struct msccl_form {
    const char *name;
    bool receives, sends, reduces;
    bool src, dst; /* whether the step reads its source, and whether it writes its destination */
};

struct msccl_step {
    const struct msccl_form *form;
    int line;
    uint8_t type;
    bool awaited;                   /* the `hasdep` attribute: another step waits for this one */
    struct msccl_location src, dst; /* set only if the step type uses them */
    uint32_t count;                 /* number of chunks; 0 for nop */
    int32_t depends_block;          /* the `depid` attribute, or -1 */
    uint32_t depends_step;          /* the `deps` attribute */
};

struct msccl_block {
    int line;
    int32_t send, recv; /* peers; -1: none */
    uint16_t channel;
    size_t step, steps; /* first index in msccl.step, and number of steps */
};

struct msccl_gpu {
    int line;
    uint32_t chunks[MSCCL_BUFFERS];
    size_t block, blocks; /* first index in msccl.block, and number of thread blocks */
};

struct msccl {
    const char *file; /* file name for messages; not owned */
    char name[64];    /* the `name` attribute, truncated; '_' replaces spaces and unprintable bytes */
    bool in_place;
    int workers;
    uint32_t chunks; /* the `nchunksperloop` attribute */
    uint16_t channels;
    struct msccl_gpu *gpu; /* [workers] */
    struct msccl_block *block;
    struct msccl_step *step;
    size_t blocks, steps;
    size_t block_capacity, step_capacity;
    struct region memory;
};

/* Return STATUS_FORMAT with a printf-style message that starts with "file:line: ". */
#define MSCCL_FAIL(msccl, line, ...) fail_context(fail(STATUS_FORMAT, __VA_ARGS__), "%s:%d", (msccl)->file, line)

/* Parse `text`. The name `file` must outlive *msccl. Returns STATUS_FORMAT with "file:line: reason" for an invalid
 * file, and STATUS_REFUSED for a collective other than allreduce. On success, release with msccl_release(). */
enum status msccl_parse(const char *text, size_t length, const char *file, struct msccl *msccl);
void msccl_release(struct msccl *msccl);

#endif
