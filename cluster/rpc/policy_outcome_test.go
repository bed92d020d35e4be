package rpc

import "context"

func (fakeNode) AwaitPolicy(context.Context, PolicyQuery) (o PolicyOutcome, _ error) { return o, nil }
