package pair

import (
	"math"
	"slices"
	"time"
)

// maxHistory is the number of probes by which paths are compared.
const maxHistory = 256

// lossHistory holds the fate of a path's latest probes. The zero value is empty.
type lossHistory struct {
	start      time.Time
	sent, lost []time.Duration // since start, in order
}

func (h *lossHistory) add(p echo) {
	if len(h.sent) == 0 {
		h.start = p.sent
	}
	if len(h.sent) == maxHistory {
		h.sent = h.sent[1:]
		h.lost = notBefore(h.lost, h.sent[0])
	}

	at := p.sent.Sub(h.start)
	h.sent = append(h.sent, at)
	if !p.answered {
		h.lost = append(h.lost, at)
	}
}

func (h *lossHistory) all() lossSample {
	return lossSample{sent: float64(len(h.sent)), lost: float64(len(h.lost))}
}

func (h *lossHistory) since(t time.Time) lossSample {
	at := t.Sub(h.start)
	return lossSample{sent: float64(len(notBefore(h.sent, at))), lost: float64(len(notBefore(h.lost, at)))}
}

func notBefore(times []time.Duration, at time.Duration) []time.Duration {
	i, _ := slices.BinarySearch(times, at)
	return times[i:]
}

// lossSample counts the probes of a period.
type lossSample struct{ sent, lost float64 }

func (s lossSample) rate() float64 { return s.lost / max(s.sent, 1) }

// contrast returns the log-likelihood ratio for two samples having different loss rates (a G-test). With
// equal rates, it exceeds x with a probability below e^-x.
func (s lossSample) contrast(other lossSample) float64 {
	both := lossSample{sent: s.sent + other.sent, lost: s.lost + other.lost}
	return s.logLikelihood() + other.logLikelihood() - both.logLikelihood()
}

func (s lossSample) logLikelihood() float64 {
	if s.lost == 0 || s.lost == s.sent {
		return 0
	}
	return s.lost*math.Log(s.rate()) + (s.sent-s.lost)*math.Log(1-s.rate())
}
