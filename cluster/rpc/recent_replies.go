package rpc

import "sync"

// maxRecentReplies is ample, because the attempts of a request arrive within seconds of each other.
const maxRecentReplies = 64

// recentReplies holds the leader's replies to the latest changes that users have made. A client may
// send a request to several managers at once, and show whichever response arrives first. The state
// recognizes the repetition, but only the first reply has the warnings about what has changed.
//
// The zero value is ready to use.
type recentReplies struct {
	mu   sync.Mutex
	ring [maxRecentReplies]recentReply
	next int
}

type recentReply struct {
	request string
	body    any
}

// find returns the reply to an earlier attempt of a request. An empty ID has none.
func (r *recentReplies) find(request string) (body any, ok bool) {
	if request == "" {
		return nil, false
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, reply := range r.ring {
		if reply.request == request {
			return reply.body, true
		}
	}
	return nil, false
}

// add stores a reply in place of the oldest one.
func (r *recentReplies) add(request string, body any) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.ring[r.next] = recentReply{request: request, body: body}
	r.next = (r.next + 1) % len(r.ring)
}
