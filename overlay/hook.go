package overlay

// LabelHook, followed by a hook's name, is the node label whose value is passed to that hook while the node serves.
const LabelHook = "heddle.hook."

// HookRun is the result of running a hook once.
type HookRun struct {
	Command []string `json:"command"`          // the file and its arguments
	Output  string   `json:"output,omitempty"` // the end of stdout and stderr
	Error   string   `json:"error,omitempty"`  // why it failed; empty after a success
}
