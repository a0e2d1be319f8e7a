/* executor_internal.h - shared by executor.c (messages, host vectors), executor_device.c and relay.c only. */
#ifndef CHORALE_COMM_EXECUTOR_INTERNAL_H
#define CHORALE_COMM_EXECUTOR_INTERNAL_H

#include "comm/collective/executor.h"
#include "comm/kernels/kernels.h"
#include "comm/machine/device.h"

/* An offer is a message that points the receiver to a segment in shared memory. */
struct offer {
    struct arena_ref ref;
    uint64_t bytes;
};

/* A batch of reductions into one range that run in one pass: dst = first (+) term[0] (+) term[1] ... A reduction is
 * marked complete before the batch runs, so that dependent reductions can join the same batch. */
struct chain {
    bool open;
    struct span dst;
    const unsigned char *first;
    double first_weight; /* gossip multiplies `first` by this value */
    size_t terms, tasks;
    struct device_term term[DEVICE_TERMS];
    struct task *task[DEVICE_TERMS]; /* the tasks that own the terms' data */
};

static inline unsigned char *span_write(const struct collective *c, const struct span *span)
{
    unsigned char *base = span->storage == STORAGE_SCRATCH ? c->scratch : c->output;
    return base + span->offset * c->size;
}

static inline const unsigned char *span_read(const struct collective *c, const struct span *span)
{
    return span->storage == STORAGE_INPUT ? c->input + span->offset * c->size : span_write(c, span);
}

/* True if the message of a send or receive travels in the wire format. */
static inline bool is_encoded(const struct collective *c, const struct action *action)
{
    return c->wire != nullptr && wire_format_encodes(&c->wire->format, &action->op);
}

/* True if the message is encoded in pages. The host sends and receives it, even for a device vector. */
static inline bool is_paged(const struct action *action)
{
    return (action->op.coding & CODING_BYTES) != 0;
}

/* True if executor_device.c sends or receives the message. */
static inline bool device_carries(const struct collective *c, const struct action *action)
{
    return c->on_device && !is_paged(action);
}

/* Upper bound on a segment's wire size, known to both sender and receiver. */
static inline size_t most_bytes(const struct collective *c, const struct action *action)
{
    const size_t count = action->kind == ACTION_SEND ? action->src.count : action->dst.count;
    return is_encoded(c, action) ? wire_format_bound(&c->wire->format, count) : count * c->size;
}

static inline double divisor_of(const struct collective *c, const struct op *op)
{
    if (c->op != REDUCE_AVG || !(op->flags & OP_FINAL))
        return 1;
    return collective_scales(c) ? mean_divisor(c->shape->workers) : c->shape->workers;
}

/* Mark the task's operation as complete and recycle the task. Always returns STATUS_OK. */
static inline enum status task_finish(struct collective *c, struct task *task)
{
    slices_complete(c->running, &task->action);
    task_give(c->mail, task);
    return STATUS_OK;
}

/* Hidden visibility allows inlining in position-independent code. */
#pragma GCC visibility push(hidden)

/* --- executor.c --- */
void table_add(struct collective *c, struct task *task);
bool is_eager(const struct collective *c, int peer, size_t bytes);
/* Send from host memory. For a device vector, the action must forward kept bytes. */
enum status start_send(struct collective *c, const struct action *action);
/* Send the task's segment as soon as the receiver's grant (clear-to-send) has arrived. */
enum status await_grant(struct collective *c, struct task *task);
enum status send_offer(struct collective *c, struct task *task, const struct arena_ref *ref);
/* Call this after reading a neighbour's memory. It fails if the neighbour may have reused that memory. */
enum status check_sender(const struct collective *c, int peer);
enum status acknowledge(struct collective *c, const struct task *task);
/* Record that the data for a RECV_REDUCE has arrived. The task stays in c->table until the reduction runs. */
void operand_arrived(struct collective *c, struct task *task);
enum status new_task(struct collective *c, enum task_kind kind, const struct action *action, struct task **task);

/* --- executor_device.c: the counterparts for device vectors --- */
enum status device_start(struct collective *c);
bool device_orphan(struct collective *c); /* like mail_orphan(), for tasks that wait for the device */
enum status device_compute(struct collective *c, struct chain *chain); /* also releases the chain's tasks */
enum status device_local(struct collective *c, const struct action *action);
/* Enqueue what wire_state_keep_error() computes on the host. The action is not completed. */
enum status device_keep_error(struct collective *c, const struct action *action);
enum status device_start_send(struct collective *c, const struct action *action);
/* Fetch the values of a send that encodes pages, or of an OP_SCALE with a coding, for the host to encode. */
enum status device_fetch(struct collective *c, const struct action *action);
/* Decode a message with pages into pinned memory, and pass the values to the device. */
enum status device_decode(struct collective *c, struct task *task, const void *bytes, bool offered);
enum status device_granted(struct collective *c, struct task *task);
enum status device_deliver(struct collective *c, struct task *task, const void *payload, size_t bytes);
/* Copy a segment from the sender's memory. `data` is device memory if `from_device` is set, else pinned memory. */
enum status device_take_offer(struct collective *c, struct task *task, const void *data, bool from_device);
/* Call this right after failing to map the sender's device memory. It warns with status_message() and asks the sender
 * to use pinned host memory from now on. */
enum status device_refuse_offer(struct collective *c, struct task *task);
/* Resend a segment through pinned memory. The caller must first remove the task from c->offers. */
enum status device_refused(struct collective *c, struct task *task);
/* Copy an operand out of the sender's memory. The caller has removed the task from `c->borrowed`. */
enum status device_copy_borrowed(struct collective *c, struct task *task);
void device_acknowledged(struct collective *c, struct task *task);
enum status device_received(struct collective *c, struct task *task); /* a network receive completed */
bool device_is_behind(const struct collective *c); /* true if too many tasks are waiting for the device */
/* Call when the schedule is complete. Returns STATUS_AGAIN until the queued device work is complete too. */
enum status device_close(struct collective *c);

#pragma GCC visibility pop

#endif
