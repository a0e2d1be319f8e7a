/* pages.c - counts what the coder's kernel moves over PCIe. The linker puts this before cuda_code_pages(). */
#include "comm/cuda/kernels.h"
#include "tests/nn/cuda/fake/fake.h"

/* NOLINTBEGIN(bugprone-reserved-identifier,cert-dcl37-c,cert-dcl51-cpp): the linker's names for --wrap */
int __real_cuda_code_pages(cuda_stream stream, const struct page_jobs *jobs);
int __wrap_cuda_code_pages(cuda_stream stream, const struct page_jobs *jobs);

int __wrap_cuda_code_pages(cuda_stream stream, const struct page_jobs *jobs)
{
    bool is_reachable = true;
    for (const struct page_job *job = jobs->of; job < jobs->of + jobs->count; job++) {
        const size_t bytes = job->count * jobs->unit_bytes / PAGE_UNIT;
        for (unsigned t = 0; t < job->terms; t++)
            is_reachable &= fake_kernel_accesses(job->term[t], bytes);
        if (job->bytes != nullptr)
            is_reachable &= fake_kernel_accesses(job->bytes, bytes);
        if (job->samples != nullptr)
            is_reachable &= fake_kernel_accesses(job->samples, page_job_samples(job) * sizeof *job->samples);
    }
    return is_reachable ? __real_cuda_code_pages(stream, jobs) : CUDA_BAD_ARGUMENT;
}
/* NOLINTEND(bugprone-reserved-identifier,cert-dcl37-c,cert-dcl51-cpp) */
