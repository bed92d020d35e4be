package rpc

import (
	"context"
	"net/http"
	"strconv"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// headerRevision carries Answer.Revision in a manager's response.
const headerRevision = "X-Heddle-Revision"

// Answer says where a response of the managers came from.
type Answer struct {
	Manager  overlay.NodeID // the one that this node reached, which may have asked the leader
	Revision uint64         // includes the request's changes
}

// AnswerOf describes a response of Client.Do.
func AnswerOf(resp *http.Response) Answer {
	revision, _ := strconv.ParseUint(resp.Header.Get(headerRevision), 10, 64)
	return Answer{Manager: overlay.NodeID(resp.Request.URL.Host), Revision: revision}
}

// catchUpTime is how long a source may lag behind another manager's answer. It must leave an attach
// enough time to get its network's services from that manager.
const catchUpTime = 100 * time.Millisecond

// awaitBetterSource returns a manager that has answered this node with a revision that source does not
// deliver. Requests go to the source first, so it has also failed to answer. It returns "" once ctx is
// done or switched is closed.
func (w *Watcher) awaitBetterSource(ctx context.Context, source overlay.NodeID, switched <-chan struct{}) overlay.NodeID {
	for {
		select {
		case <-ctx.Done():
			return ""
		case <-switched:
			return ""
		case <-w.Client.responded:
		}

		answer := w.Client.lastAnswer.Load()
		isAnother := answer.Manager != source && answer.Manager != w.Self
		if isAnother && !w.catchesUp(ctx, answer.Revision) {
			return answer.Manager
		}
	}
}

// catchesUp reports whether a revision is known, and arrives within catchUpTime.
func (w *Watcher) catchesUp(ctx context.Context, revision uint64) bool {
	ctx, cancel := context.WithTimeout(ctx, catchUpTime)
	defer cancel()
	return revision != 0 && w.AwaitRevision(ctx, revision) == nil
}

// AwaitRevision waits until the cluster state includes a revision, or ctx is done.
func (w *Watcher) AwaitRevision(ctx context.Context, revision uint64) error {
	return w.Await(ctx, func(state *overlay.ClusterState) bool { return state.Revision >= revision })
}
