package state

import "github.com/heddle-net/heddle/overlay"

// maxOutcomes is the number of recent requests for which retries are recognized.
const maxOutcomes = 4096

// ref identifies the rows that a command's result is built from, so that the result itself need not
// be stored.
type ref struct {
	Node    overlay.NodeID    `json:"node,omitempty"`
	Network overlay.NetworkID `json:"network,omitempty"`
	Service overlay.ServiceID `json:"service,omitempty"`
	Token   string            `json:"token,omitempty"`
}

// outcome records how a request ended.
type outcome struct {
	Req  string `json:"req"`
	Kind string `json:"kind"`
	ref
	Error *overlay.Error `json:"error,omitempty"`
}

// outcomeRing is a ring buffer of the most recent outcomes. Once it is full, next is the oldest.
type outcomeRing struct {
	list  []outcome
	next  int
	byReq map[string]int
}

func (r *outcomeRing) find(req string) (outcome, bool) {
	i, ok := r.byReq[req]
	if !ok {
		return outcome{}, false
	}
	return r.list[i], true
}

// add records an outcome, unless its request has no ID.
func (r *outcomeRing) add(o outcome) {
	if o.Req == "" {
		return
	}
	if len(r.list) < maxOutcomes {
		r.byReq[o.Req] = len(r.list)
		r.list = append(r.list, o)
		return
	}

	delete(r.byReq, r.list[r.next].Req)
	r.byReq[o.Req] = r.next
	r.list[r.next] = o
	r.next = (r.next + 1) % maxOutcomes
}

// ordered returns the outcomes, oldest first. The result is never nil, which a snapshot would encode
// differently.
func (r *outcomeRing) ordered() []outcome {
	all := make([]outcome, 0, len(r.list))
	all = append(all, r.list[r.next:]...)
	return append(all, r.list[:r.next]...)
}

// result builds a request's result from the current rows.
func (t *tables) result(o outcome) (any, error) {
	if o.Error != nil {
		return nil, o.Error
	}
	kind, _ := kindNamed(o.Kind)
	return kind.result(t, o.ref)
}
