package state

import (
	"fmt"

	"github.com/heddle-net/heddle/overlay"
)

// Level is the highest feature level that this build supports. The cluster's own level is no higher
// than that of any manager's build. Commands and snapshots are written for the cluster's level, so
// managers of different versions apply the same log identically.
const Level = overlay.Level

// TooNew is the error for a command that needs a higher feature level than the cluster has.
type TooNew struct {
	Level int    // required feature level
	Doing string // the operation, for error messages
}

func (e *TooNew) Error() string {
	return fmt.Sprintf("%s needs feature level %d", e.Doing, e.Level)
}

// extended is implemented by commands that gained fields at later feature levels.
type extended interface{ requirements() []requirement }

// requirement is a feature level that a command needs if it uses a certain field.
type requirement struct {
	level     int
	applies   bool
	operation string // the operation, for error messages
}

// entryLevel returns the level of a command's log entry in a cluster at the given feature level, or
// a [*TooNew] error. A command that sets the level is written at the new level, so that older builds
// reject it.
func (k kind) entryLevel(c Command, level int) (int, error) {
	switch c := c.(type) {
	case Init:
		return max(1, c.Level), nil
	case SetLevel:
		return c.Level, nil
	}
	var needs []requirement
	if c, ok := c.(extended); ok {
		needs = c.requirements()
	}
	for _, n := range append(needs, requirement{k.level, true, k.operation}) {
		if n.applies && level < n.level {
			return 0, &TooNew{n.level, n.operation}
		}
	}
	return level, nil
}

// SetLevel raises the cluster's feature level; a lower level is ignored. Every manager must support
// the new level. Apply returns a [LevelResult].
type SetLevel struct {
	Level int `json:"level"`
}

func (c SetLevel) apply(t *tables, _ uint64) (ref, error) {
	if c.Level < 1 || c.Level > Level {
		return ref{}, overlay.Errorf(overlay.Invalid, "feature level %d is unknown", c.Level)
	}
	if c.Level > t.level {
		t.level = c.Level
		t.changed(key{table: tLevel})
	}
	return ref{}, nil
}
