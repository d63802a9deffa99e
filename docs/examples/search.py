"""Tune a random forest that reads handwritten digits. This is an ordinary scikit-learn program."""

from sklearn.datasets import load_digits
from sklearn.ensemble import RandomForestClassifier
from sklearn.model_selection import GridSearchCV

grid = {"n_estimators": [50, 100, 200], "max_depth": [4, 8, 12, 16]}
search = GridSearchCV(RandomForestClassifier(random_state=0), grid, n_jobs=-1)
search.fit(*load_digits(return_X_y=True))
print(f"{search.best_score_:.1%} correct with {search.best_params_}")
