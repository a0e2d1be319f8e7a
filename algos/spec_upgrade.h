/* spec_upgrade.h - translates a spec of an earlier release into the spec that has the same meaning in this version.
 *
 * A name can change its default behaviour between releases. The earlier behaviour then remains as an option, and
 * stored runs must select it: 81d4c50's `rhd` is `recursive-halving-doubling:order=far`. This file is the only place
 * that knows these differences. The functions keep no state and are thread-safe.
 */
#ifndef CHORALE_ALGOS_SPEC_UPGRADE_H
#define CHORALE_ALGOS_SPEC_UPGRADE_H

#include "base/status.h"
#include "base/text.h"

/* The releases, oldest first. The first two are named by their commits. Specs of 0.4.0 count as those of 0.5.0, and
 * those of 0.6.0 and 0.7.0 as those of 0.8.0. */
enum spec_origin { SPEC_OF_E98D41F, SPEC_OF_81D4C50, SPEC_OF_0_3_0, SPEC_OF_0_5_0, SPEC_OF_0_8_0 };

/* Append the canonical spelling that names what `spec` meant in `release`. An `auto` gets the option `release`, which tells
 * its results from today's, and with which it cannot run.
 *
 * `spec` may be stored text or a command line's value: aliases, presets and nested specs are translated too. A
 * trailing "#hash" of spec_identity() is kept. Options that `spec` sets keep their values. A spec whose meaning is
 * unchanged keeps its canonical spelling. Returns STATUS_USAGE for an invalid spec, and then appends nothing. */
enum status spec_upgrade(enum spec_origin release, const char *spec, struct text *upgraded);

/* The inverse, for files that store only a hash of their spec. Append the canonical spelling that `release` had for
 * `spec`, which must be a result of spec_upgrade(). Returns STATUS_REFUSED for e98d41f, which stored no such hash. */
enum status spec_downgrade(enum spec_origin release, const char *spec, struct text *spelled);

/* Like spec_upgrade(), but only remove from each `auto` what that function has added. */
enum status spec_with_todays_auto(const char *spec, struct text *today);
/* Append the spec with which a run of `release` continues: its upgrade, with today's `auto`. */
enum status spec_resumed(enum spec_origin release, const char *spec, struct text *resumed);

#endif
