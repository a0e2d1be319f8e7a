/* support_variants.h - specs of all training methods, with rounds short enough for a test. */
#ifndef CHORALE_TESTS_NN_SUPPORT_VARIANTS_H
#define CHORALE_TESTS_NN_SUPPORT_VARIANTS_H

#include <stdcountof.h>
#include <stdio.h>
#include <string.h>

#include "algos/method.h"
#include "algos/spec.h"

struct variant {
    const struct method *method;
    char spec[160];
};

/* Get variant k, or return false after the last one. The catalogue comes first, then options that change the order of
 * acts. All allreduces add in rank order, so their results do not depend on the buckets. */
static inline bool variant_at(size_t k, struct variant *variant)
{
    static const char *const more[][2] = {{"gossip", ",order=overlapped,graph=random-matching"},
                                          {"gossip", ",warmup=2,final=mean"},
                                          {"sgp", ",order=overlapped"},
                                          {"local", ",period=1"},
                                          {"local", ",period=3,late=2"},
                                          {"diloco", ",period=4,fragments=2,late=1,keep=0.5"}};
    size_t count;
    char options[96];
    const struct method *const *methods = catalogue_methods(&count);
    if (k >= count + countof(more))
        return false;
    const struct method *method = variant->method = k < count ? methods[k] : method_find(more[k - count][0]);
    const char *period = option_find(method->options, "period") != nullptr ? ",period=3" : "";
    (void)snprintf(options, sizeof options, "%s%s", k < count ? period : more[k - count][1],
                   option_find(method->options, "inner") != nullptr ? ",inner=one-shot" : "");
    if (options[0] == ',')
        options[0] = ':';
    (void)snprintf(variant->spec, sizeof variant->spec, "%s%s", method->name, options);
    return true;
}

#endif
