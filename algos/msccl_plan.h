/* Users' plug-ins include this path (docs/compatibility.md). */
#include "algos/formats/msccl_plan.h"
