/* method.h - a header of the first release. Its strategies are training methods (algos/method.h) in later ones. */
#error "rewrite this strategy as a method: see docs/compatibility.md"
