/* runtime.cpp - the calls of the CUDA runtime that nvcc's launch code makes, on the shim's fibers; see ptx.h. */
#include <cstdio>
#include <cstdlib>
#include <deque>
#include <utility>

#include "cuda_shim.h"
#include "tests/nn/cuda/ptx/ptx.h"

namespace
{

struct kernel {
    const char *name;
    ptx_function *run;
    unsigned threads;
    const void *stub; /* the host function by which launches name the kernel */
    bool logged;
};

/* Constructors fill both lists, so each is created at its first use. */
std::deque<struct kernel> &translated()
{
    static std::deque<struct kernel> list;
    return list;
}

std::deque<struct kernel> &registered()
{
    static std::deque<struct kernel> list;
    return list;
}

struct configuration {
    dim3 grid, block;
    size_t shared;
    void *stream;
};
thread_local struct configuration pushed;
thread_local int last_error;

struct call : shim_kernel {
    const struct kernel *kernel;
    void **arguments;
};

void run_thread(struct shim_kernel *launched)
{
    const struct call *call = static_cast<struct call *>(launched);
    const struct shim_position *at = shim_here();
    struct ptx_thread thread = {call->kernel->name, {}, static_cast<char *>(at->shared), call->shared};
    unsigned(*index)[3] = thread.index;
    for (const dim3 &from : {at->thread, at->block, at->block_dim, at->grid_dim})
        memcpy(index++, &from, sizeof *index);
    call->kernel->run(&thread, call->arguments, nullptr);
}

void log_once(struct kernel *kernel)
{
    if (std::exchange(kernel->logged, true))
        return;
    FILE *file = getenv(PTX_LOG) != nullptr ? fopen(getenv(PTX_LOG), "a") : nullptr;
    if (file == nullptr || fprintf(file, "%s\n", kernel->name) < 0 || fclose(file) != 0)
        ptx_fault(PTX_LOG, "cannot append to this file");
}

} // namespace

void ptx_add(const char *name, ptx_function *run, unsigned threads)
{
    translated().push_back({name, run, threads, nullptr, false});
}

const char *ptx_kernel(size_t k)
{
    return k < registered().size() ? registered()[k].name : nullptr;
}

void ptx_fault(const char *where, const char *what)
{
    fprintf(stderr, "ptx: %s: %s\n", where, what);
    abort();
}

void ptx_barrier(const struct ptx_thread *thread, int number)
{
    shim_barrier(thread->kernel, number);
}

uint32_t ptx_read_lane(const struct ptx_thread *thread, uint32_t value, uint32_t lane, uint32_t clamp, uint32_t mask,
                       int number)
{
    if (clamp != 31)
        ptx_fault(thread->kernel, "a shuffle of part of a warp");
    return (uint32_t)shim_exchange(mask, value, thread->kernel, number)[lane & 31];
}

uint32_t ptx_butterfly(const struct ptx_thread *thread, uint32_t value, uint32_t lanes, uint32_t clamp, uint32_t mask,
                       int number)
{
    return ptx_read_lane(thread, value, shim_lane() ^ lanes, clamp, mask, number);
}

int32_t ptx_warp_sum(const struct ptx_thread *thread, int32_t value, uint32_t mask, int number)
{
    return shim_reduce(mask, value, false, thread->kernel, number);
}

int32_t ptx_warp_max(const struct ptx_thread *thread, int32_t value, uint32_t mask, int number)
{
    return shim_reduce(mask, value, true, thread->kernel, number);
}

extern "C" {

void **__cudaRegisterFatBinary(void *)
{
    static void *handle;
    return &handle;
}

void __cudaRegisterFatBinaryEnd(void **)
{
}

void __cudaUnregisterFatBinary(void **)
{
}

char __cudaInitModule(void **) /* Only unoptimised objects refer to it. */
{
    return 1;
}

void __cudaRegisterFunction(void **, const char *stub, char *, const char *name, int, void *, void *, void *, void *,
                            int *)
{
    for (const struct kernel &kernel : translated()) {
        if (strcmp(kernel.name, name) == 0)
            return registered().push_back({name, kernel.run, kernel.threads, stub, false});
    }
    ptx_fault(name, "this kernel was not translated");
}

unsigned __cudaPushCallConfiguration(dim3 grid, dim3 block, size_t shared, void *stream)
{
    pushed = {grid, block, shared, stream};
    return 0;
}

int __cudaPopCallConfiguration(dim3 *grid, dim3 *block, size_t *shared, void **stream)
{
    *grid = pushed.grid, *block = pushed.block, *shared = pushed.shared, *stream = pushed.stream;
    return 0;
}

/* CUDA 12 launches by this call. The kernel ends before it returns, so the arguments need no copy. */
int cudaLaunchKernel(const void *stub, dim3 grid, dim3 block, void **arguments, size_t shared, void *stream)
{
    for (struct kernel &kernel : registered()) {
        if (kernel.stub != stub)
            continue;
        if (block.x * block.y * block.z > kernel.threads)
            ptx_fault(kernel.name, "a block has more threads than __launch_bounds__ allows");
        struct call call = {{grid, block, shared, 0, run_thread, [](struct shim_kernel *) {}}, &kernel, arguments};
        last_error = shim_start(stream, &call);
        if (last_error == 0)
            log_once(&kernel);
        return last_error;
    }
    ptx_fault("cudaLaunchKernel", "the kernel was not registered");
}

/* CUDA 13 launches by these two calls. */
int __cudaGetKernel(const void **handle, const void *stub)
{
    *handle = stub;
    return 0;
}

int __cudaLaunchKernel(const void *handle, dim3 grid, dim3 block, void **arguments, size_t shared, void *stream)
{
    return cudaLaunchKernel(handle, grid, block, arguments, shared, stream);
}

int cudaGetLastError(void)
{
    return std::exchange(last_error, 0);
}

} // extern "C"
