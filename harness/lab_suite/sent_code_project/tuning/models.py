"""The function that workers run."""

from sklearn.model_selection import cross_val_score
from sklearn.svm import SVC

from .features import load_features


def evaluate(parameters):
    """Return the accuracy of each fold, and a mean margin, which shows even a small change of the features."""
    features, digits = load_features()
    model = SVC(**parameters)
    margin = abs(model.fit(features, digits).decision_function(features)).mean()
    return [*cross_val_score(model, features, digits).tolist(), float(margin)]
