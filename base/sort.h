/* sort.h - the ascending order of doubles, for medians and quantiles. */
#ifndef CHORALE_BASE_SORT_H
#define CHORALE_BASE_SORT_H

/* A comparison function for qsort(). */
static inline int compare_doubles(const void *a, const void *b)
{
    const double x = *(const double *)a, y = *(const double *)b;
    return (x > y) - (x < y);
}

#endif
