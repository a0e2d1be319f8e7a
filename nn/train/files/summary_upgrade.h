/* summary_upgrade.h - presents a summary.json of an earlier release in this version's terms.
 *
 *   version 1   release e98d41f; has neither "summary_version" nor "accumulate"
 *   version 2   release 81d4c50; has no "summary_version"
 *   version 3   release 0.3.0; `auto` had another meaning
 *   version 4   releases 0.4.0 and 0.5.0; `auto` had a third meaning
 *   version 5   releases 0.6.0 to 0.8.0; has no "resolved_method", and some methods had other defaults
 *   version 6   release 0.9.0; has the fields "winograd" and "pointwise", which nothing reads
 *
 * A new field needs no new version. A field or spec that changes its meaning does. */
#ifndef CHORALE_NN_TRAIN_SUMMARY_UPGRADE_H
#define CHORALE_NN_TRAIN_SUMMARY_UPGRADE_H

#include "base/formats/json.h"

constexpr int SUMMARY_VERSION = 7;

/* Return a copy of `stored` whose settings have today's spelling of their former meaning. The caller releases it with
 * json_decref(), even after a failure. Returns STATUS_REFUSED for a newer version, and STATUS_FORMAT if it is invalid. */
enum status summary_upgrade(const json_t *stored, json_t **upgraded);

#endif
