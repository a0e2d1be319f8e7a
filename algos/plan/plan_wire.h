/* plan_wire.h - how plan_use_wire() changes the exchanges of a step. */
#ifndef CHORALE_ALGOS_PLAN_WIRE_H
#define CHORALE_ALGOS_PLAN_WIRE_H

#include "algos/plan/plan.h"

/* True if this exchange by a graph sends a model's difference from plan->reference. It then keeps no residual. */
bool plan_centres(const struct method_plan *plan, const struct act *exchange);
/* True if the schedule of this exchange by a graph must keep the rounding errors at home. */
bool plan_spares_in_graph(const struct method_plan *plan, const struct act *exchange);
/* True if this exchange by a graph sends differences from the copies of its links. */
bool plan_keeps_links(const struct method_plan *plan, const struct act *exchange);
/* Let the script's exchanges of models send differences from plan->reference. The script records an overflow. */
void plan_send_differences(const struct method_plan *plan, struct script *script);

#endif
