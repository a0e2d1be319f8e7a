/* scratch.c - see scratch.h. */
#include "comm/collective/scratch.h"

#include <stdlib.h>

#include "comm/collective/executor.h"

struct loan {
    struct loan *next;
    void *memory;
    size_t bytes; /* 0 if the memory is lost */
    bool on_device;
    const struct collective *last_user; /* NULL after its end */
};

enum status scratch_allocate(const struct collective *c, size_t bytes, void **memory)
{
    return (c->on_device ? comm_device_alloc : comm_alloc)(c->team->comm, bytes, memory);
}

void scratch_free(const struct collective *c, void *memory)
{
    (c->on_device ? comm_device_free : comm_free)(c->team->comm, memory);
}

static bool suits(const struct loan *loan, const struct collective *c)
{
    const struct collective *user = loan->last_user;
    const bool is_free = user == nullptr || user->work.running == nullptr || user->work.scratch != loan->memory;
    return is_free && loan->on_device == c->on_device && loan->bytes >= c->lent_bytes;
}

static struct loan *smallest_suitable(const struct collective *c)
{
    struct loan *best = nullptr;
    for (struct loan *loan = c->team->comm->loans; loan != nullptr; loan = loan->next)
        if (suits(loan, c) && (best == nullptr || loan->bytes < best->bytes))
            best = loan;
    return best;
}

static enum status add_loan(const struct collective *c, struct loan **loan)
{
    struct comm *comm = c->team->comm;
    void *memory;
    TRY(scratch_allocate(c, c->lent_bytes, &memory));
    TRY(NEW(*loan, 1));
    comm_enter(comm);
    **loan = (struct loan){.next = comm->loans, .memory = memory, .bytes = c->lent_bytes, .on_device = c->on_device};
    comm->loans = *loan;
    comm_leave(comm);
    return STATUS_OK;
}

enum status scratch_borrow(struct collective *c)
{
    struct comm *comm = c->team->comm;
    if (c->lent_bytes == 0)
        return STATUS_OK;
    comm_enter(comm);
    const bool is_running = c->work.running != nullptr; /* The start then refuses the call. */
    struct loan *loan = smallest_suitable(c);
    comm_leave(comm);
    if (is_running)
        return STATUS_OK;
    if (loan == nullptr)
        TRY(add_loan(c, &loan));
    loan->last_user = c;
    c->work.scratch = loan->memory;
    return STATUS_OK;
}

void scratch_return(const struct collective *c, bool in_use)
{
    for (struct loan *loan = c->team->comm->loans; loan != nullptr; loan = loan->next) {
        if (loan->last_user != c)
            continue;
        loan->last_user = nullptr;
        if (in_use)
            loan->bytes = 0;
    }
}

void scratch_close(struct comm *comm)
{
    while (comm->loans != nullptr) {
        struct loan *loan = comm->loans;
        comm->loans = loan->next;
        free(loan);
    }
}
