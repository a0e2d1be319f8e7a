/* checkpoint_upgrade.h - presents a checkpoint of an earlier release as one of CHECKPOINT_VERSION.
 *
 *   version 2   release e98d41f
 *   version 3   release 81d4c50
 *   version 4   release 0.3.0; it has today's layout, but `auto` had another meaning
 *   version 5   releases 0.4.0 and 0.5.0; the same, with a third meaning of `auto`
 *   version 6   releases 0.6.0 to 0.8.0; the same, but some methods had other defaults
 *   version 7   release 0.9.0; it has today's meaning, but no state of gossip's links
 *
 * Only this module knows the older layouts. It changes the open checkpoint, never its file. Stored options get today's
 * spelling of their former meaning, and "first_version" records the stored version; see inherit.h.
 */
#ifndef CHORALE_NN_TRAIN_CHECKPOINT_UPGRADE_H
#define CHORALE_NN_TRAIN_CHECKPOINT_UPGRADE_H

#include "algos/plan/bucket.h"
#include "nn/train/files/checkpoint.h"

constexpr int CHECKPOINT_FIRST_WITH_TODAYS_DEFAULTS = 7;

/* Upgrade a main file, a worker's file or a final model. Call this once. Returns STATUS_FORMAT for an invalid file. */
enum status checkpoint_upgrade(struct checkpoint *checkpoint);
/* Upgrade the section "residuals" of a worker's file, whose older layout depends on the run's buckets. */
enum status checkpoint_upgrade_residuals(struct checkpoint *checkpoint, const struct bucket *bucket, size_t buckets);

/* Append the spec with which a run continues that began with `spec` in the program that wrote `version`. */
enum status checkpoint_upgrade_spec(int version, const char *spec, struct text *upgraded);
/* True if a run with this "first_version" ignores sites. 0 stands for this version. */
bool checkpoint_ignores_sites(int first_version);
/* True if a run with this "first_version" began with release 0.5.0 or an earlier one. */
bool checkpoint_precedes_0_6_0(int first_version);
/* Return the default of option `key` in the program that wrote `version`, for a run with these upgraded `options`.
 * Returns NULL if today's default has the same effect. */
const char *checkpoint_former_default(int version, const json_t *options, const char *key);

#endif
