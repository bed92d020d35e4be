package rpc

import (
	"context"

	"github.com/heddle-net/heddle/overlay/flows"
)

func (fakeNode) Flows(context.Context, flows.Query) (r flows.Report, _ error) { return r, nil }
