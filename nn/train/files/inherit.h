/* inherit.h - gives the command line of a resumed run the meaning that it had when the run began.
 *
 * Releases can differ in their defaults, so the same words can select another algorithm. Every checkpoint therefore
 * records "first_version", the format that the run's first program wrote. This module reads the command line as that
 * program did, and rewrites it in today's terms. The rest of the trainer sees ordinary options.
 */
#ifndef CHORALE_NN_TRAIN_INHERIT_H
#define CHORALE_NN_TRAIN_INHERIT_H

#include "algos/layout.h"
#include "base/option.h"
#include "base/text.h"

/* Rewrite the options of settings_options() before they are parsed. Options that the user has set keep their values.
 * Set *data_rules to the run's. If the run began with an earlier release, set *first_version. Append " --key=value" to
 * `changes` for each rewritten option that selects another algorithm than today's default.
 *
 * Every worker calls this on its own. A missing or damaged checkpoint changes nothing: resume_find() reports it. */
enum status inherit_options(struct option_values *options, int *first_version, int *data_rules, struct text *changes);
bool inherit_finds_checkpoint(const struct option_values *options); /* false without --resume */
/* Give `layout` the order of the resumed run's workers, as stored_order_restore() does. The same remarks apply. */
enum status inherit_layout(const struct option_values *options, struct layout *layout, bool *is_foreign);

#endif
