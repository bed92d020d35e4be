package docker

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// The engine never repeats a failed start, but it keeps the text of the error. The driver marks its errors,
// so that this text says whether heddle should repeat it.

// Failure is the cause of a container's failed start.
type Failure int

const (
	OtherFailure Failure = iota // heddle was not involved, or nothing has failed
	NotReady                    // the daemon was absent, interrupted, starting, locked or without a manager
	NotActive                   // the node is drained or paused
	Refused                     // a setting is invalid, or conflicts with another container's
	Failed                      // any other error of heddle's, such as a full network
)

// RepeatTime is how long after the engine's start a failure is early, and how long heddle repeats a start
// whose cause is not temporary.
const RepeatTime = 5 * time.Minute

// IsTemporary reports whether heddle repeats a start for as long as this cause lasts. Any other may last until
// the user has given up on the container, and the engine does not tell that a stopped container was stopped.
func (f Failure) IsTemporary() bool { return f == NotReady || f == NotActive }

const (
	pluginName    = `plugin "heddle"` // as in Docker's own errors
	notReadyMark  = " [" + pluginName + " not ready, #"
	notActiveMark = " [refused by heddle, #"
	refusedMark   = " [refused by heddle]"
	failedMark    = " [failed in heddle, #"
	recordedMark  = refusedMark + " #" // see MayReconnect
	earlyMark     = ", soon after Docker's start, at "
)

// notActiveText is a part of each refusal by a node that is paused or drained. Docker keeps only the text of
// an error, and the managers' refusal of a lease has no code.
const notActiveText = "does not accept new endpoints"

var marks = map[Failure]string{NotReady: notReadyMark, NotActive: notActiveMark, Refused: refusedMark, Failed: failedMark}

// joinMethods are the calls that the engine makes while a container joins a network.
var joinMethods = []string{
	"NetworkDriver.Join", "NetworkDriver.ProgramExternalConnectivity", "NetworkDriver.RevokeExternalConnectivity",
}

// startMethods are the calls whose errors fail a container's start.
var startMethods = append([]string{"IpamDriver.RequestAddress", "NetworkDriver.CreateEndpoint"}, joinMethods...)

// failureOf returns the cause in an error of the driver.
func failureOf(err error) Failure {
	_, isFromOtherPlugin := errors.AsType[pluginError](err)
	switch kind := overlay.KindOf(err); {
	case overlay.HasCode(err, overlay.CodeNodeNotActive), strings.Contains(err.Error(), notActiveText):
		return NotActive
	case slices.Contains([]overlay.Kind{overlay.Invalid, overlay.Exists, overlay.InUse, overlay.Denied, overlay.Unsupported}, kind):
		return Refused
	case errors.Is(err, context.Canceled):
		return NotReady
	case isFromOtherPlugin:
		return Failed
	case kind == overlay.Unavailable, errors.Is(err, context.DeadlineExceeded):
		return NotReady
	}
	return Failed
}

// EngineStart is what is known about the start of the engine that makes a call.
type EngineStart struct {
	Age         time.Duration // of its process; zero if that is unknown
	IsRestoring bool          // its API is not open yet, so no user has started the container
}

// earlyError is the error of a start that may have come before something else that the boot provides.
type earlyError struct{ error }

func (e earlyError) Unwrap() error { return e.error }

// isEarly reports whether an error is an earlyError. A full network is no sign of a boot in progress,
// so a user who has seen that error decides what follows.
func isEarly(err error, engine EngineStart) bool {
	isUsersToRepeat := overlay.KindOf(err) == overlay.Exhausted && !engine.IsRestoring
	return failureOf(err) == Failed && engine.Age > 0 && engine.Age < RepeatTime && !isUsersToRepeat
}

// changedError is the error of a join whose settings the user has changed since heddle recorded them.
type changedError struct{ error }

// markedText returns the text of a method's error for the engine.
func markedText(method string, err error) string {
	if !slices.Contains(startMethods, method) {
		return err.Error()
	}
	if _, isChanged := errors.AsType[changedError](err); isChanged {
		return err.Error() + refusedMark
	}
	// The engine does not date an error, so a random part tells it from the previous one.
	cause := failureOf(err)
	if cause == Refused {
		return fmt.Sprintf("%v%s%.6s", err, recordedMark, rand.Text())
	}
	mark := fmt.Sprintf("%s%.6s", marks[cause], rand.Text())
	if _, isEarly := errors.AsType[earlyError](err); isEarly {
		mark += earlyMark + time.Now().UTC().Format(time.RFC3339)
	}
	return err.Error() + mark + "]"
}

// EarlyFailureIn returns the time of a failed start, if that came soon after the engine's.
func EarlyFailureIn(text string) (at time.Time, isEarly bool) {
	_, text, _ = strings.Cut(text, earlyMark)
	text, _, _ = strings.Cut(text, "]")
	at, err := time.Parse(time.RFC3339, text)
	return at, err == nil
}

// FailureIn returns the cause in the engine's error for a failed start.
func FailureIn(text string) Failure {
	switch {
	case strings.Contains(text, notActiveText):
		return NotActive
	case strings.Contains(text, refusedMark):
		return Refused
	case strings.Contains(text, failedMark):
		return Failed
	case strings.Contains(text, pluginName), strings.Contains(text, "heddle.sock"):
		return NotReady
	}
	return OtherFailure
}

// IsUnanswered reports whether the engine's error is that of a call which some network plugin did not
// answer. If the plugin ended during the last attempt, the text does not say which.
func IsUnanswered(text string) bool {
	return slices.ContainsFunc(startMethods, func(method string) bool { return strings.Contains(text, "/"+method+`": `) })
}

// WithoutMark returns the engine's error up to the driver's mark.
func WithoutMark(text string) string {
	for _, mark := range marks {
		text, _, _ = strings.Cut(text, mark)
	}
	return text
}

// FailedInJoin reports whether the engine's error is from a call of a join. Docker 29 has then
// disconnected the container from that network (moby/moby#51758).
func FailedInJoin(text string) bool {
	return slices.ContainsFunc(joinMethods, func(method string) bool { return strings.Contains(text, method) })
}

// MayReconnect reports whether a failed join has had the recorded settings, as far as the driver could tell.
// Older releases did not check that for a refusal.
func MayReconnect(text string) bool {
	return FailureIn(text) != Refused || strings.Contains(text, recordedMark)
}

// UnavailableHandler serves the engine in place of a driver that cannot start. Without any reply, a
// starting engine waits 15 seconds for each network and endpoint, before it runs any container.
func UnavailableHandler(cause error) http.Handler {
	err := overlay.Errorf(overlay.Unavailable, "the heddle daemon cannot start: %v", cause)
	mux := http.NewServeMux()
	handleStatic(mux)
	mux.HandleFunc("POST /Plugin.Activate", func(w http.ResponseWriter, _ *http.Request) { writeReply(w, manifest) })
	mux.HandleFunc("POST /{method}", func(w http.ResponseWriter, r *http.Request) { writeError(w, r.PathValue("method"), err) })
	return mux
}
