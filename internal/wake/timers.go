package wake

import (
	"math/rand/v2"
	"os"
	"time"
)

// Tick returns a channel that receives at the next multiple of d on the clock. Tasks that poll with
// it run together, so they wake the process once. A wake-up costs more than most checks do.
func Tick(d time.Duration) <-chan time.Time {
	return time.After(d - time.Duration(time.Now().UnixNano())%d)
}

const (
	resyncObjects = 50 // the number of objects up to which a resync runs at its base interval
	maxStretch    = 10 // the largest multiple of the base interval
)

// ResyncDelay returns the time until the next periodic check of a number of objects. It is base for
// up to 50 objects, and then grows in proportion up to ten times base, so that the checks take a
// constant share of the CPU. A random part of up to a fifth is subtracted, so that nodes that
// started together do not stay in step.
func ResyncDelay(base time.Duration, objects int) time.Duration {
	objects = min(max(objects, resyncObjects), maxStretch*resyncObjects)
	d := base * time.Duration(objects) / resyncObjects
	return d - rand.N(d/5+1)
}

// Backstop returns the interval d of a periodic check that only covers missed notifications. Such a
// check would hide a missed notification from the end-to-end tests, so they postpone it.
func Backstop(d time.Duration) time.Duration {
	if os.Getenv("HEDDLE_TEST_NO_RESYNC") != "" {
		return 24 * time.Hour
	}
	return d
}
