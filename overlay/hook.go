package overlay

import "time"

// LabelHook, followed by a hook's name, is the node label whose value is passed to that hook while the node serves.
const LabelHook = "heddle.hook."

// NodeHook is the leader's state of one hook, as it concerns one node.
type NodeHook struct {
	Announced time.Time `json:",omitzero"`  // when the last successful run ended, if it included the node
	Undecided bool      `json:",omitempty"` // the leader has just started, or the node has just changed
	Serves    bool      `json:",omitempty"` // the next run includes the node
	Failing   bool      `json:",omitempty"` // the last run failed, or the leader lacks the hook
	Withdrawn bool      `json:",omitempty"` // no run has included the node since one succeeded without it
	Cached    bool      `json:",omitempty"` // that was so recently that DNS caches may still have it
}

// HookRun is the result of running a hook once.
type HookRun struct {
	Command []string `json:"command"`          // the file and its arguments
	Output  string   `json:"output,omitempty"` // the end of stdout and stderr
	Error   string   `json:"error,omitempty"`  // why it failed; empty after a success
}
