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

// outcomes is a ring buffer of the most recent outcomes. Once it is full, next is the oldest.
type outcomes struct {
	list  []outcome
	next  int
	byReq map[string]int
}

func (o *outcomes) find(req string) (outcome, bool) {
	i, ok := o.byReq[req]
	if !ok {
		return outcome{}, false
	}
	return o.list[i], true
}

func (o *outcomes) add(n outcome) {
	if n.Req == "" {
		return
	}
	if len(o.list) < maxOutcomes {
		o.byReq[n.Req] = len(o.list)
		o.list = append(o.list, n)
		return
	}
	delete(o.byReq, o.list[o.next].Req)
	o.byReq[n.Req] = o.next
	o.list[o.next] = n
	o.next = (o.next + 1) % maxOutcomes
}

// ordered returns the outcomes, oldest first.
func (o *outcomes) ordered() []outcome {
	return append(append(make([]outcome, 0, len(o.list)), o.list[o.next:]...), o.list[:o.next]...)
}

// result builds a request's result from the current rows.
func (t *tables) result(o outcome) (any, error) {
	if o.Error != nil {
		return nil, o.Error
	}
	k, _ := kindNamed(o.Kind)
	return k.result(t, o.ref)
}
