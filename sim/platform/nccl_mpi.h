/* nccl_mpi.h - predicts the allreduce of NCCL or MPI from its times on other numbers of nodes.
 *
 * From a curve on N0 nodes, the time of s bytes on N nodes with p workers is
 *
 *     o(s) + g(s) * ((lg N + 0.7) / (lg N0 + 0.7) - 1) + 2 (p - 1) / p * s / min(B(s), 0.93 * nominal rate)
 *
 * B is the curve's best bus bandwidth among its three largest sizes, or that of the largest size if it has fallen. B(s)
 * is B, or the measured bus bandwidth at s where that is higher. The overhead o(s) is the rest of the measured time, and
 * stands for protocols and channels. g(s) is the largest overhead up to min(s, 8 MiB). It grows with the depth of a
 * tree, or with p - 1 for nccl:algo=ring. The form and its constants fit the logs in docs/results/simulator.md.
 *
 * On its own layout, a curve gives exactly its measured times. On others, no size takes longer than a larger one,
 * because such a dip comes from a change of protocol, whose size depends on the layout.
 *
 * With fewer workers per node than the curve has, NCCL's B and the nominal rate shrink in proportion, because each GPU
 * tends to have its own interface. They do not fall below 100 Gbit/s. All functions are pure. */
#ifndef CHORALE_SIM_NCCL_MPI_H
#define CHORALE_SIM_NCCL_MPI_H

#include "algos/codec.h"
#include "algos/spec.h"
#include "sim/logs/measurements.h"
#include "sim/platform/platform.h"

constexpr double NCCL_MPI_SIZE_LEAST = 0x1p20;  /* bytes; a curve that ends earlier shows no bandwidth */
constexpr double NCCL_MPI_SIZE_RATE = 0x1p24;   /* bytes; smaller vectors cannot show that a rate is too low */
constexpr double NCCL_MPI_SIZE_ENOUGH = 0x1p26; /* bytes; from here on, a library reaches most of its bandwidth */
constexpr double NCCL_MPI_FALL =
    2.0 / 3; /* A bandwidth has fallen if it is below this share of that of a smaller size. */
constexpr int NCCL_MPI_NODES_ENOUGH = 4; /* fewer flatter the network */

/* The two parts of a predicted time, and the curves behind it. */
struct nccl_mpi_time {
    double overhead_s, transfer_s;
    const struct library_curve *from, *to; /* of the platform; they differ if the time is interpolated */
};

/* Return the entry of measured_libraries for a spec of the kind SPEC_EXTERNAL. It is the `library` of all functions. */
const char *nccl_mpi_name(const struct spec *spec);
/* True if the platform has curves of exactly this name. */
bool nccl_mpi_is_measured(const struct platform *platform, const char *library);
/* True if nccl_mpi_predict() has an answer. */
bool nccl_mpi_is_known(const struct platform *platform, const char *library);
/* Predict from the nearest curves. If all logs of NCCL set NCCL_ALGO, "nccl" takes the fastest of them, as NCCL tries
 * to. Returns STATUS_REFUSED if the platform has no times of the library. */
enum status nccl_mpi_predict(const struct platform *platform, const char *library, int nodes, int workers, double bytes,
                             struct nccl_mpi_time *time);
/* Predict `count` floats in the format `wire` (may be NULL), which must be f32, f16 or bf16. *sent is a ring's bytes per worker. */
enum status nccl_mpi_exchange(const struct platform *platform, const char *library, const struct layout *layout,
                              const struct wire_format *wire, size_t count, double *seconds, size_t *sent);

/* True if the platform's links were derived from a library's times, and not fitted to chorale's own schedules. */
bool nccl_mpi_derives(const struct platform *platform);
/* Return what a schedule on derived links must pay besides its own `seconds` for a vector of `bytes`, or 0 unless the
 * platform asks for it. That is the library's overhead, less what the links' latencies have charged, and the time by which the
 * library's transfer on this layout is slower than the links. */
double nccl_mpi_further_s(const struct platform *platform, const struct layout *layout, double bytes, double seconds);

/* Store the libraries' rows as curves of the platform, with their error on rows left out. Set the workers per node and,
 * for lack of better, both links. Rows need workers and nodes. platform->measured.node_bytes_per_s must be set before.
 * Append lines about the fit to `report`. Does nothing if no row is of nccl or mpi. Unless `force` is set, returns
 * STATUS_REFUSED if runs of one layout disagree and their hosts do not explain it, or if a curve misses its own rows. */
enum status nccl_mpi_fit(const struct measurement *rows, size_t count, bool force, struct platform *platform,
                         struct text *report);
/* Return the time on the curve's own layout. */
double nccl_mpi_curve_seconds(const struct library_curve *curve, double bytes);
/* These three return bus bandwidths in bytes per second: B, that of one point, and the highest of all points. */
double nccl_mpi_bandwidth(const struct library_curve *curve);
double nccl_mpi_bandwidth_at(const struct library_curve *curve, int point);
double nccl_mpi_peak(const struct library_curve *curve);
double nccl_mpi_rate(const struct measured *measured); /* what an allreduce reaches of the nominal rate, or infinity */
/* True if the curve's nodes exchanged more than their interfaces can carry, as in a rack that NVLink joins. */
bool nccl_mpi_exceeds(const struct measured *measured, const struct library_curve *curve);

#endif
