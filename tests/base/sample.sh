# shellcheck shell=sh
# sampled ROW COLUMN PERIOD: succeeds if this run covers that cell of a matrix (see sample.h).
sampled() {
    [ -z "${CHORALE_TEST_SAMPLE-}" ] || [ $((($1 + $2 + CHORALE_TEST_SAMPLE) % $3)) -eq 0 ]
}
