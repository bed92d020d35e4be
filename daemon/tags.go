//go:build linux

package daemon

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
	"github.com/heddle-net/heddle/overlay/plugin/overrides"
)

var _ local.Tagger = (*Daemon)(nil)

// unitFlagsDir has the flags with which heddle-attach@.service attaches each workload.
const unitFlagsDir = "/etc/heddle/attach"

// UpdateTags changes the tags of a running workload.
func (d *Daemon) UpdateTags(ctx context.Context, r overlay.TagRequest) (reply overlay.TagReply, err error) {
	a, err := d.membership.agent()
	if err != nil {
		return reply, err
	}

	change := overrides.Change{Add: r.Add, Remove: r.Remove}
	warnings, err := d.engines.UpdateWorkload(ctx, r.Name, change, func() (_ []overlay.Endpoint, err error) {
		reply, err = a.UpdateTags(ctx, r)
		return reply.Endpoints, err
	})
	reply.Warnings = append(reply.Warnings, warnings...)
	if err != nil {
		return reply, err
	}

	flagsFile := filepath.Join(unitFlagsDir, r.Name)
	if _, err := os.Stat(flagsFile); err == nil {
		reply.Warnings = append(reply.Warnings, fmt.Sprintf(
			"the unit heddle-attach@%s assigns the tags in %s each time it starts; to keep the change, make it there too",
			r.Name, flagsFile))
	}

	// A tag can select an egress IP that the workload's routes avoid.
	for _, e := range reply.Endpoints {
		for _, warning := range d.bypassWarnings(ctx, e.ID) {
			if !slices.Contains(reply.Warnings, warning) {
				reply.Warnings = append(reply.Warnings, warning)
			}
		}
	}
	return reply, nil
}
