package rpc

import (
	"context"
	"errors"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
	"github.com/heddle-net/heddle/overlay/tracing"
	"github.com/heddle-net/heddle/overlay/traffic"
)

// Readable is a node as others read it, without a manager's help. Nothing of it changes the node.
// What tells more of a host than its part in networks is for managers alone: see docs/security.md.
type Readable interface {
	// Doctor looks for what is wrong on the node.
	Doctor(context.Context) (overlay.Diagnosis, error)
	// Traffic is what the node's workloads receive and send, and with whom.
	Traffic(context.Context) (traffic.Reading, error)
	// TraceEnd is the node's end of a way between two workloads, on which it sends a probe.
	TraceEnd(context.Context, tracing.EndRequest) (tracing.EndReply, error)
}

var (
	doctor = calls.On(calls.Operator, calls.Here, "GET /v1/node/doctor", // level 8
		"Looks for what is wrong on the node.", calls.List(Readable.Doctor))
	passing = calls.On(calls.Operator, calls.Here, "GET /v1/node/traffic", // level 8
		"Shows what the node's workloads receive and send, and with whom.",
		calls.List(Readable.Traffic))
	traceEnd = calls.On(calls.Member, calls.Here, "POST /v1/node/trace", // level 8
		"Follows probes between a workload of the node and another one.",
		calls.With(Readable.TraceEnd))
)

// ofReadable are the calls by which nodes read each other.
func ofReadable(r Readable) []calls.Served {
	return []calls.Served{doctor.By(r), traceEnd.By(r), passing.By(r)}
}

const (
	// ReadTime is how long a node is waited for that another one reads.
	ReadTime = 5 * time.Second

	// tellTime is how long a node gathers what it tells, so that this arrives within ReadTime.
	tellTime = 4 * time.Second

	maxRead = 16 << 20 // bytes of an answer: ten thousand differences in a kernel are a part of it
)

// Read is a node as this one reads it. Each call takes ReadTime at most.
func (h *Holders) Read(node overlay.NodeID) Readable {
	return reader{node, calls.Client{Send: h.upTo(maxRead, node)}}
}

// reader reads another node.
type reader struct {
	node overlay.NodeID
	calls.Client
}

func (r reader) Doctor(ctx context.Context) (overlay.Diagnosis, error) {
	return read(ctx, r, doctor, calls.None{})
}

func (r reader) Traffic(ctx context.Context) (traffic.Reading, error) {
	return read(ctx, r, passing, calls.None{})
}

func (r reader) TraceEnd(
	ctx context.Context, q tracing.EndRequest,
) (tracing.EndReply, error) {
	return read(ctx, r, traceEnd, q)
}

// read makes a call within ReadTime. An error says what the node's operator can do.
func read[In, Out any](
	ctx context.Context, r reader, c *calls.Call[Readable, In, Out], in In,
) (out Out, err error) {
	ctx, cancel := context.WithTimeout(ctx, ReadTime)
	defer cancel()
	out, err = c.Ask(ctx, r.Client, calls.To{}, in)
	switch {
	case err == nil:
	case errors.Is(err, context.DeadlineExceeded): // of the whole, or of the connection
		err = overlay.Errorf(overlay.Unavailable, "node %s does not answer", r.node.Short())
	case overlay.KindOf(err) == overlay.NotFound || err.Error() == errNoManager.Error():
		err = overlay.Errorf(overlay.Unsupported, "node %s runs an older heddle that can't be asked this; upgrade it", r.node.Short())
	}
	return out, err
}
