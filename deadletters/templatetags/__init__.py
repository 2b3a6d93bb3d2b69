"""Template tags and filters. Start with `deadletters`, which every page loads.

Each of the other libraries covers one subject.
"""
