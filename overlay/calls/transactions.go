package calls

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/httpjson"
)

// Transactions is the API that makes several changes at once. Like [Policies], it is not part of [Cluster].
type Transactions interface {
	Transact(context.Context, overlay.Transaction) ([]overlay.StepResult, error)
}

var _ Transactions = Client{}

// See table.go for the notation. The call has no Needs, because a node may learn of the feature level
// later than the leader's definitions show it.
var transact = On(Member, Leader, "POST /v1/transactions",
	"Make several changes at once or not at all, unless the definitions that they depend on have changed.",
	With(Transactions.Transact)).Lengthy().screened(screenTransaction)

// transactionCalls returns the calls of Transactions, if c implements it. A nil c lists them, unbound.
func transactionCalls(c Cluster) []Served {
	t, ok := c.(Transactions)
	if !ok && c != nil {
		return nil
	}
	return []Served{transact.By(t)}
}

// Transact makes all changes of a transaction or none, and returns a result for each step. It is available
// if [Client.Definitions] returns versions. After an error of kind Unavailable, the outcome is unknown.
func (c Client) Transact(ctx context.Context, t overlay.Transaction) ([]overlay.StepResult, error) {
	return transact.Ask(ctx, c, To{}, t)
}

// WhoMay returns the privilege that a valid step requires, which is that of its call.
func WhoMay(s overlay.Step) Who {
	switch {
	case s.CreateNetwork != nil && s.CreateNetwork.Policy == nil:
		return createNetwork.Who
	case s.UpdateNetwork != nil:
		return updateNetwork.Who
	case s.RemoveNetwork:
		return removeNetwork.Who
	case s.CreateService != nil:
		return createService.Who
	case s.UpdateService != nil:
		return updateService.Who
	case s.RemoveService:
		return removeService.Who
	}
	return Operator
}

// maxTransactionValues bounds the memory of a decoded transaction.
const maxTransactionValues = 2 << 20

// screenTransaction limits the size of a transaction, and applies the limits of its call to each step.
func screenTransaction(body []byte) error {
	if values := bytes.Count(body, []byte(",")); values > maxTransactionValues {
		return overlay.Errorf(overlay.Invalid,
			"the transaction has too many values (%d, at most %d); make the changes in several parts", values, maxTransactionValues)
	}

	var raw struct{ Steps []json.RawMessage }
	_ = json.Unmarshal(body, &raw) // the decoder describes the error
	if len(raw.Steps) > overlay.MaxSteps {
		return overlay.Errorf(overlay.Invalid,
			"the transaction has too many steps (%d, at most %d); make the changes in several parts", len(raw.Steps), overlay.MaxSteps)
	}

	for i, step := range raw.Steps {
		var lengthy struct{ CreateNetwork, ApplyPolicy json.RawMessage }
		_ = json.Unmarshal(step, &lengthy)
		if err := cmp.Or(screenPolicy(lengthy.CreateNetwork), screenPolicy(lengthy.ApplyPolicy)); err != nil {
			return err
		}
		if len(step)-len(lengthy.CreateNetwork)-len(lengthy.ApplyPolicy) > httpjson.MaxBody {
			return overlay.Errorf(overlay.Invalid, "step %d exceeds %d bytes; split it", i+1, httpjson.MaxBody)
		}
	}
	return nil
}
