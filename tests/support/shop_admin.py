"""A URLconf with a second admin site, for testing `FailuresMixin` as a shop's own admin would use it.

To avoid extra models, Django's `User` stands in for the shop's customers, and `Group` for its teams.
"""

from django.contrib import admin
from django.contrib.auth.models import Group, User
from django.urls import path

from deadletters.admin_mixins import FailuresMixin
from deadletters.standalone.urls import urlpatterns as dashboard_patterns

site = admin.AdminSite(name="shop")


@admin.register(User, site=site)
class CustomerAdmin(FailuresMixin, admin.ModelAdmin):
    """An admin that overrides the methods for its columns and fields without calling `super()`, as many admins do."""

    subject_type = "customer"
    list_editable = ("first_name",)
    list_display = ("username", "first_name")
    ordering = ("pk",)

    def get_list_display(self, request):
        return self.list_display

    def get_fieldsets(self, request, obj=None):
        return [("Name", {"fields": ("username", "first_name")})]

    def get_readonly_fields(self, request, obj=None):
        return ()


@admin.register(Group, site=site)
class GroupAdmin(FailuresMixin, admin.ModelAdmin):
    subject_id_field = "name"
    fieldsets = (("Name", {"fields": ("name",), "classes": ("collapse",)}),)


urlpatterns = [path("shop/", site.urls), *dashboard_patterns]
