//go:build linux

package host

import (
	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
)

var kinds = map[datapath.Fault]overlay.Kind{
	datapath.Foreign:     overlay.Exists,
	datapath.Taken:       overlay.InUse,
	datapath.Claimed:     overlay.InUse,
	datapath.NoNamespace: overlay.NotFound,
	datapath.NoParent:    overlay.NotFound,
	datapath.Replaced:    overlay.NotFound,
	datapath.Unsupported: overlay.Unsupported,
	datapath.Blocked:     overlay.Unsupported,
	datapath.Denied:      overlay.Denied,
}

// WithKind wraps a datapath error with the corresponding API error kind.
func WithKind(err error) error {
	if err == nil {
		return nil
	}
	kind, ok := kinds[datapath.FaultOf(err)]
	if !ok {
		return err
	}
	return overlay.Errorf(kind, "%w", err)
}
