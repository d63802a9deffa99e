"""The choice of the paragraphs that are an article's text, by two logistic regressions.

The first judges each paragraph by its text and by the names of the elements around it. The second corrects that score
with the paragraph's place among the others. Run ``scripts/dev/train_articles`` after changing a feature.
"""
